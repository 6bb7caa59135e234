//! Diagrams of latency and throughput, as SVG.

use std::{fs, io, path::Path};

use plotters::{
    coord::{
        Shift,
        ranged1d::{DefaultFormatting, KeyPointHint, Ranged},
    },
    prelude::{
        ChartBuilder, Circle, Color, DashedLineSeries, DrawingArea, DrawingAreaErrorKind, DrawingBackend,
        IntoDrawingArea, IntoFont, LineSeries, PathElement, RGBColor, Rectangle, SVGBackend, Text, WHITE,
    },
};

use crate::size_name;

/// Okabe and Ito's colours, which colour-blind people can tell apart. Without yellow, which is hard to see on white.
const COLOURS: [RGBColor; 8] = [
    RGBColor(0, 114, 178),
    RGBColor(213, 94, 0),
    RGBColor(0, 158, 115),
    RGBColor(204, 121, 167),
    RGBColor(90, 90, 90),
    RGBColor(230, 159, 0),
    RGBColor(86, 180, 233),
    RGBColor(0, 0, 0),
];
const INK: RGBColor = RGBColor(40, 40, 40);
const SOFT: RGBColor = RGBColor(100, 100, 100);
const FAINT: RGBColor = RGBColor(225, 225, 225);
const WIDTH: u32 = 1180;
const PANEL_HEIGHT: u32 = 440;
const TITLE_HEIGHT: u32 = 64;
const LEGEND_ROW: u32 = 20;
/// A transport and its baseline are next to each other.
const LEGEND_COLUMNS: usize = 2;
const BAR_ROW: u32 = 30;
/// Left of the bars are their names, right of the longest its value.
const BAR_MARGINS: (i32, i32) = (170, 80);

/// One line of a diagram.
pub struct Series {
    /// What the legend says.
    pub name: String,
    /// Index into the colours. A baseline has the colour of its transport.
    pub colour: usize,
    /// Whether it is a baseline.
    pub dashed: bool,
    /// Sizes and values, by size.
    pub points: Vec<(f64, f64)>,
}

/// One diagram of values by message size.
pub struct Panel {
    title: String,
    unit: &'static str,
    /// If it shows values by seconds instead: what happened when.
    marks: Option<Vec<(f64, &'static str)>>,
    /// Its lines.
    pub series: Vec<Series>,
}

impl Panel {
    /// A diagram without lines.
    pub fn new(title: &str, unit: &'static str) -> Self {
        Self { title: title.to_owned(), unit, marks: None, series: Vec::new() }
    }

    /// Shows values by seconds, with a named line at each mark. They may be 0.
    #[must_use]
    pub fn over_time(self, marks: Vec<(f64, &'static str)>) -> Self {
        Self { marks: Some(marks), ..self }
    }

    /// Adds points in any order to the line with this name. The first points begin the line.
    pub fn add(&mut self, name: &str, colour: usize, dashed: bool, points: impl IntoIterator<Item = (f64, f64)>) {
        for point in points {
            match self.series.iter_mut().find(|series| series.name == name) {
                Some(Series { points, .. }) => points.insert(points.partition_point(|it| it.0 <= point.0), point),
                None => self.series.push(Series { name: name.to_owned(), colour, dashed, points: vec![point] }),
            }
        }
    }

    fn values(&self) -> impl Iterator<Item = &(f64, f64)> {
        self.series.iter().flat_map(|series| &series.points)
    }
}

type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;
type Drawn<'a> = Result<(), DrawingAreaErrorKind<<SVGBackend<'a> as DrawingBackend>::ErrorType>>;

/// One diagram of horizontal bars.
pub struct Bars {
    /// Includes the unit.
    pub title: String,
    /// Names and values. Those of ucrpc are in colour.
    pub bars: Vec<(String, f64)>,
    /// Writes a value next to its bar.
    pub label: fn(f64) -> String,
}

/// Draws diagrams next to each other, with one legend below.
///
/// # Errors
///
/// If the file cannot be written.
pub fn draw(file: &Path, title: &str, subtitle: &str, panels: &[Panel]) -> io::Result<()> {
    let legend = legend(panels);
    let rows = legend.len().div_ceil(LEGEND_COLUMNS) as u32;
    let height = PANEL_HEIGHT + rows * LEGEND_ROW + 16;
    write(file, height, title, subtitle, |area| draw_panels(area, panels, &legend))
}

/// Draws bars, one diagram next to the other.
///
/// # Errors
///
/// If the file cannot be written.
pub fn draw_bars(file: &Path, title: &str, subtitle: &str, diagrams: &[Bars]) -> io::Result<()> {
    let rows = diagrams.iter().map(|diagram| diagram.bars.len()).max().unwrap_or(0) as u32;
    write(file, (rows + 2) * BAR_ROW, title, subtitle, |area| {
        let areas = area.split_evenly((1, diagrams.len().max(1)));
        areas.iter().zip(diagrams).try_for_each(|(area, diagram)| draw_diagram(area, diagram))
    })
}

fn write(
    file: &Path,
    height: u32,
    title: &str,
    subtitle: &str,
    draw: impl for<'a> FnOnce(&Area<'a>) -> Drawn<'a>,
) -> io::Result<()> {
    let mut text = String::new();
    {
        let root = SVGBackend::with_string(&mut text, (WIDTH, TITLE_HEIGHT + height)).into_drawing_area();
        draw_on(&root, title, subtitle, draw).map_err(|error| io::Error::other(error.to_string()))?;
    }
    fs::write(file, text)
}

fn draw_on<'a>(root: &Area<'a>, title: &str, subtitle: &str, draw: impl FnOnce(&Area<'a>) -> Drawn<'a>) -> Drawn<'a> {
    root.fill(&WHITE)?;
    root.draw(&Text::new(title.to_owned(), (24, 14), ("sans-serif", 20).into_font().color(&INK)))?;
    root.draw(&Text::new(subtitle.to_owned(), (24, 42), ("sans-serif", 12).into_font().color(&SOFT)))?;
    draw(&root.split_vertically(TITLE_HEIGHT).1)?;
    root.present()
}

fn draw_diagram<'a>(area: &Area<'a>, diagram: &Bars) -> Drawn<'a> {
    let largest = diagram.bars.iter().map(|bar| bar.1).fold(f64::MIN_POSITIVE, f64::max);
    let room = area.dim_in_pixel().0 as i32 - BAR_MARGINS.0 - BAR_MARGINS.1;
    let text = |text: &str, at, size: i32| Text::new(text.to_owned(), at, ("sans-serif", size).into_font().color(&INK));
    area.draw(&text(&diagram.title, (24, 8), 15))?;
    for (row, (name, value)) in (1..).zip(&diagram.bars) {
        let (left, top) = (BAR_MARGINS.0, row * BAR_ROW as i32 + 8);
        let right = left + (f64::from(room) * value / largest).ceil() as i32;
        let colour = if name.starts_with("ucrpc") { COLOURS[0] } else { COLOURS[4] };
        area.draw(&text(name, (24, top + 4), 13))?;
        area.draw(&Rectangle::new([(left, top), (right, top + 22)], colour.filled()))?;
        area.draw(&text(&(diagram.label)(*value), (right + 6, top + 4), 13))?;
    }
    Ok(())
}

fn draw_panels<'a>(area: &Area<'a>, panels: &[Panel], legend: &[&Series]) -> Drawn<'a> {
    let (charts, under) = area.split_vertically(PANEL_HEIGHT);
    for (area, panel) in charts.split_evenly((1, panels.len().max(1))).iter().zip(panels) {
        draw_panel(area, panel)?;
    }
    let width = WIDTH as i32 / LEGEND_COLUMNS as i32;
    for (i, series) in legend.iter().enumerate() {
        let at = (24 + (i % LEGEND_COLUMNS) as i32 * width, (i / LEGEND_COLUMNS) as i32 * LEGEND_ROW as i32 + 10);
        let colour = COLOURS[series.colour % COLOURS.len()];
        let dashes: &[(i32, i32)] = if series.dashed { &[(0, 7), (11, 18), (22, 28)] } else { &[(0, 28)] };
        for (from, to) in dashes {
            under.draw(&PathElement::new([(at.0 + from, at.1), (at.0 + to, at.1)], colour.stroke_width(2)))?;
        }
        if !series.dashed {
            under.draw(&Circle::new((at.0 + 14, at.1), 3, colour.filled()))?;
        }
        let style = ("sans-serif", 13).into_font().color(&INK);
        under.draw(&Text::new(series.name.clone(), (at.0 + 36, at.1 - 7), style))?;
    }
    Ok(())
}

/// One series of each name.
fn legend(panels: &[Panel]) -> Vec<&Series> {
    let mut found: Vec<&Series> = Vec::new();
    for series in panels.iter().flat_map(|panel| &panel.series) {
        if !found.iter().any(|known| known.name == series.name) {
            found.push(series);
        }
    }
    found
}

fn size_axes(panel: &Panel) -> (Axis, Axis) {
    // Both axes are logarithmic: they show logarithms, and their labels undo that.
    let sizes = ticks(panel.values().map(|point| point.0));
    let (low, high) = bounds(panel.values().map(|point| point.1));
    let (left, right) = (sizes.first().copied().unwrap_or(1.0), sizes.last().copied().unwrap_or(2.0));
    let margin = ((right / left).log2() * 0.04).max(0.3);
    let ticks = sizes.iter().map(|size| size.log2()).collect();
    let x = Axis { from: left.log2() - margin, to: right.log2() + margin, ticks };
    let ticks = nice_values(low, high).iter().map(|value| value.log10()).collect();
    let y = Axis { from: low.log10(), to: high.log10(), ticks };
    (x, y)
}

fn time_axes(panel: &Panel) -> (Axis, Axis) {
    let (end, high) = panel.values().fold((1.0, 1.0), |(end, high), (x, y)| (x.ceil().max(end), y.max(high)));
    let ticks = nice_values(1.0, high * 3.0).iter().chain(&[0.0]).map(|value| (value + 1.0).log10()).collect();
    let x = Axis { from: 0.0, to: end, ticks: (0..=end as u32).map(f64::from).collect() };
    (x, Axis { from: 0.0, to: (high * 3.0 + 1.0).log10(), ticks })
}

fn draw_panel<'a>(area: &Area<'a>, panel: &Panel) -> Drawn<'a> {
    let is_timed = panel.marks.is_some();
    let (x, y) = if is_timed { time_axes(panel) } else { size_axes(panel) };
    // A logarithmic axis has no 0, so values over time are drawn one higher.
    let (top, lift) = (y.to, f64::from(is_timed));
    let mut chart = ChartBuilder::on(area)
        .caption(format!("{}, {}", panel.title, panel.unit), ("sans-serif", 15).into_font().color(&INK))
        .margin(14)
        .margin_right(24)
        .x_label_area_size(34)
        .y_label_area_size(56)
        .build_cartesian_2d(x, y)?;
    let label = ("sans-serif", 12).into_font().color(&INK);
    chart
        .configure_mesh()
        .bold_line_style(FAINT)
        .light_line_style(WHITE)
        .axis_style(INK)
        .label_style(label)
        .x_label_formatter(&|x| if is_timed { format!("{x} s") } else { size_name(x.exp2().round() as usize) })
        .y_label_formatter(&|y| value_name(10_f64.powf(*y) - lift))
        .draw()?;
    for (second, name) in panel.marks.iter().flatten() {
        chart.draw_series(DashedLineSeries::new([(*second, 0.0), (*second, top)], 3, 3, SOFT.stroke_width(1)))?;
        chart.draw_series([Text::new(*name, (second + 0.08, top), ("sans-serif", 13).into_font().color(&INK))])?;
    }
    let place = |(x, y): &(f64, f64)| (if is_timed { *x } else { x.log2() }, (y + lift).max(1e-9).log10());
    for series in &panel.series {
        let colour = COLOURS[series.colour % COLOURS.len()];
        let points: Vec<(f64, f64)> = series.points.iter().map(place).collect();
        if series.dashed {
            chart.draw_series(DashedLineSeries::new(points, 6, 4, colour.stroke_width(1)))?;
        } else {
            chart.draw_series(LineSeries::new(points.clone(), colour.stroke_width(2)))?;
            chart.draw_series(points.into_iter().map(|point| Circle::new(point, 3, colour.filled())))?;
        }
    }
    Ok(())
}

/// An axis with labels at given places.
struct Axis {
    from: f64,
    to: f64,
    ticks: Vec<f64>,
}

impl Ranged for Axis {
    type FormatOption = DefaultFormatting;
    type ValueType = f64;

    fn map(&self, value: &f64, (low, high): (i32, i32)) -> i32 {
        let part = (value - self.from) / (self.to - self.from);
        low + (f64::from(high - low) * part).round() as i32
    }

    fn key_points<H: KeyPointHint>(&self, hint: H) -> Vec<f64> {
        // No light lines between the labelled ones.
        if hint.weight().allow_light_points() { Vec::new() } else { self.ticks.clone() }
    }

    fn range(&self) -> std::ops::Range<f64> {
        self.from..self.to
    }
}

/// The distinct values, in order.
fn ticks(values: impl Iterator<Item = f64>) -> Vec<f64> {
    let mut ticks: Vec<f64> = values.collect();
    ticks.sort_by(f64::total_cmp);
    ticks.dedup();
    ticks
}

/// A range around the values, with space above and below.
fn bounds(values: impl Iterator<Item = f64>) -> (f64, f64) {
    let (low, high) = values.fold((f64::MAX, f64::MIN), |(low, high), value| (low.min(value), high.max(value)));
    if low > high || low <= 0.0 { (1.0, 10.0) } else { (low / 1.4, high * 1.4) }
}

/// 1, 2 and 5 of each decade, or only 1 if the range is wide.
fn nice_values(low: f64, high: f64) -> Vec<f64> {
    let factors: &[f64] = if high / low > 2e4 { &[1.0] } else { &[1.0, 2.0, 5.0] };
    let decades = low.log10().floor() as i32..=high.log10().ceil() as i32;
    let all = decades.flat_map(|decade| factors.iter().map(move |factor| factor * 10_f64.powi(decade)));
    all.filter(|value| (low..=high).contains(value)).collect()
}

fn value_name(value: f64) -> String {
    match value {
        v if v >= 999_999.5 => format!("{:.0} M", v / 1e6),
        v if v >= 999.5 => {
            let digits = format!("{v:.0}");
            let (head, tail) = digits.split_at(digits.len() - 3);
            format!("{head} {tail}")
        }
        v if v >= 0.995 || v == 0.0 => format!("{v:.0}"),
        v => format!("{v:.2}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn axes_have_round_labels() {
        assert_eq!(nice_values(0.8, 12.0), [1.0, 2.0, 5.0, 10.0]);
        assert_eq!(ticks([64.0, 1.0, 64.0].into_iter()), [1.0, 64.0]);
        assert_eq!(bounds([].into_iter()), (1.0, 10.0));
        assert_eq!([value_name(0.5), value_name(5.0), value_name(12_000.0)], ["0.50", "5", "12 000"]);
        assert_eq!(value_name(2e6), "2 M");
    }

    #[test]
    fn a_diagram_has_lines_and_labels() {
        let mut panel = Panel::new("Latency", "us");
        panel.add("a name", 0, false, [(4096.0, 2.0), (64.0, 1.0)]);
        assert_eq!(panel.series[0].points, [(64.0, 1.0), (4096.0, 2.0)]);
        let file = std::env::temp_dir().join(format!("ucrpc-plot-{}.svg", std::process::id()));
        draw(&file, "title", "below", &[panel]).expect("it is drawn");
        let text = fs::read_to_string(&file).expect("it was written");
        fs::remove_file(&file).expect("it exists");
        for part in ["<svg", "a name", "64 B", "4 KiB", "Latency, us", "<polyline", "<circle"] {
            assert!(text.contains(part), "{part} is not in {text}");
        }
    }
}
