//! Writes Arrow's batches in the IPC format with nothing but what their rows show, and validates views.
//!
//! pyarrow's writer sends whole dictionaries, all text behind views, what lies under nulls, and the bytes that follow a slice. Here,
//! `select` walks a `column` with the `rows` that are shown, and lists the pieces of a message's `body`. `dictionaries` adds the values
//! that those rows use, and `metadata` describes each message. Only then is the data copied, once. `views` checks a peer's data.

mod bits;
mod body;
pub(crate) mod column;
mod dictionaries;
mod metadata;
pub(crate) mod numbers;
mod rows;
mod select;
pub(crate) mod views;

use pyo3::prelude::*;
use ucrpc::transport::__private::gather::Memory;

use self::{
    body::Body,
    column::{Checked, Column},
    rows::Rows,
};
use crate::{
    errors::invalid,
    memory::{arrow::Exported, buffer::Buffer, export::copying},
};

/// Finding out what a row shows takes about as long as copying this many bytes.
const COST_OF_ROW: usize = 8;

/// The messages for these batches, with each dictionary before the first batch that uses it.
fn messages<'a>(batches: &'a [Column<'a>]) -> Checked<Vec<Body<'a>>> {
    let bodies = batches.iter().map(|batch| {
        let (mut body, rows) = (Body::new(batch.len, None), Rows::of(batch.offset..batch.offset + batch.len));
        batch.children.iter().try_for_each(|column| select::add(&mut body, column, &rows)).map(|()| body)
    });
    dictionaries::add_to(bodies.collect::<Checked<_>>()?)
}

/// Returns a whole stream of the IPC format, in immutable memory. `schema` is the message with the schema of all `batches`.
#[pyfunction]
pub(crate) fn write_arrow(py: Python<'_>, schema: &[u8], batches: Vec<Bound<'_, PyAny>>) -> PyResult<Buffer> {
    let exports = batches.iter().map(Exported::new).collect::<PyResult<Vec<_>>>()?;
    let batches = exports.iter().map(Exported::root).collect::<PyResult<Vec<_>>>()?;
    let cost = batches.iter().map(|batch| batch.len.saturating_mul(COST_OF_ROW)).fold(0, usize::saturating_add);
    let bodies = copying(py, cost, || messages(&batches));
    let bodies = bodies.map_err(|reason| invalid(format!("the data of Arrow is invalid: {reason}")))?;

    let heads: Vec<_> = bodies.iter().map(metadata::of).collect();
    let messages = || heads.iter().zip(&bodies);
    let len = schema.len() + messages().map(|(head, body)| head.len() + body.len).sum::<usize>() + metadata::END.len();
    Ok(Buffer::immutable(copying(py, len, || {
        let mut stream = Memory::new(len);
        let mut rest = &mut stream[..];
        body::take(&mut rest, schema.len()).copy_from_slice(schema);
        for (head, body) in messages() {
            body::take(&mut rest, head.len()).copy_from_slice(head);
            body.write(body::take(&mut rest, body.len));
        }
        rest.copy_from_slice(&metadata::END);
        stream.freeze(0)
    })))
}
