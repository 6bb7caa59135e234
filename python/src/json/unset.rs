//! Passes the unset fields of pydantic's models between the models and their plain forms. `_codec/_unset.py` says why.

use pyo3::{
    intern,
    prelude::*,
    types::{PyBool, PyDict, PyFloat, PyInt, PyList, PySet, PyString},
};

use super::scalars::exactly;
use crate::callback;

/// The value of an unset field in a model's dump. The encoder writes a mark after its key.
#[pyclass(frozen, module = "ucrpc._native")]
pub(crate) struct UnsetField(pub(super) Py<PyAny>);

type Pair<'py> = (Bound<'py, PyAny>, Bound<'py, PyAny>);

/// Walks through a value and its plain form side by side.
struct Walk<'py> {
    /// `_unset._opener`, which says for a class what is inside its instances.
    opener: Bound<'py, PyAny>,
    /// The last class that `opener` has got, and its answer.
    last: Option<Pair<'py>>,
    pending: Vec<Pair<'py>>,
}

/// Returns false for the usual values that have no model inside.
fn is_container(plain: &Bound<'_, PyAny>) -> bool {
    let is_number = plain.is_exact_instance_of::<PyInt>() || plain.is_exact_instance_of::<PyFloat>();
    !(is_number
        || plain.is_exact_instance_of::<PyString>()
        || plain.is_exact_instance_of::<PyBool>()
        || plain.is_none())
}

impl<'py> Walk<'py> {
    /// Calls `visit` with the `__dict__` and the `model_fields_set` of each model in `value`, and with its dictionary in `plain`.
    fn run(
        pair: Pair<'py>,
        opener: Bound<'py, PyAny>,
        mut visit: impl FnMut(&Bound<'py, PyDict>, &Bound<'py, PySet>, &Bound<'py, PyDict>) -> PyResult<()>,
    ) -> PyResult<()> {
        let py = opener.py();
        let mut walk = Self { opener, last: None, pending: vec![pair] };
        while let Some((value, plain)) = walk.pending.pop() {
            if let Some(members) = exactly(&value) {
                exactly(&plain).map(|plain| walk.enter_dict(members, plain)).transpose()?;
            } else if let (Some(items), Some(plain)) = (exactly(&value), exactly(&plain)) {
                walk.enter_list(items, plain)?;
            } else if let open = walk.opener_of(&value)?
                && open.is_callable()
            {
                walk.pending.push(callback::call(&open, (&value, &plain))?.extract()?);
            } else if let Some(plain) = exactly(&plain)
                && walk.opener_of(&value)?.is_truthy()?
            {
                let fields = value.getattr(intern!(py, "__dict__"))?.cast_into()?;
                walk.enter_dict(&fields, plain)?;
                visit(&fields, value.getattr(intern!(py, "__pydantic_fields_set__"))?.cast()?, plain)?;
            }
        }
        Ok(())
    }

    fn opener_of(&mut self, value: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
        let kind = value.get_type().into_any();
        if let Some((_, open)) = self.last.as_ref().filter(|(last, _)| last.is(&kind)) {
            return Ok(open.clone());
        }
        let open = callback::call(&self.opener, (&kind,))?;
        self.last = Some((kind, open.clone()));
        Ok(open)
    }

    /// Pairs members by their keys. Where a conversion has changed the keys, it pairs them by their positions.
    fn enter_dict(&mut self, members: &Bound<'py, PyDict>, plain: &Bound<'py, PyDict>) -> PyResult<()> {
        let mut by_position = None;
        for (index, (key, member)) in plain.iter().enumerate().filter(|(_, (_, member))| is_container(member)) {
            let mut value = if key.is_exact_instance_of::<PyString>() { members.get_item(key)? } else { None };
            if value.is_none() && members.len() == plain.len() {
                value = by_position.get_or_insert_with(|| members.values()).get_item(index).ok();
            }
            self.pending.extend(value.map(|value| (value, member)));
        }
        Ok(())
    }

    fn enter_list(&mut self, items: &Bound<'py, PyList>, plain: &Bound<'py, PyList>) -> PyResult<()> {
        if plain.len() == items.len() {
            for (index, member) in plain.iter().enumerate().filter(|(_, member)| is_container(member)) {
                self.pending.push((items.get_item(index)?, member));
            }
        }
        Ok(())
    }
}

/// Wraps the value of each unset field in `dumped`, which is the dump of `model`.
#[pyfunction]
pub(crate) fn note_unset<'py>(
    model: Bound<'py, PyAny>,
    dumped: Bound<'py, PyAny>,
    opener: Bound<'py, PyAny>,
) -> PyResult<()> {
    Walk::run((model, dumped), opener, |fields, given, dumped| {
        for (name, value) in dumped {
            if !given.contains(&name)? && fields.contains(&name)? && !value.is_instance_of::<UnsetField>() {
                dumped.set_item(name, UnsetField(value.unbind()))?;
            }
        }
        Ok(())
    })
}

/// Corrects `model_fields_set` in the models of `value`, which was made of `plain`. `unset` is the result of `find_marks`.
#[pyfunction]
pub(crate) fn apply_unset<'py>(
    value: Bound<'py, PyAny>,
    plain: Bound<'py, PyAny>,
    unset: &Bound<'py, PyDict>,
    opener: Bound<'py, PyAny>,
) -> PyResult<()> {
    Walk::run((value, plain), opener, |_, given, plain| {
        let Some(names) = unset.get_item(plain.as_ptr().addr())? else { return Ok(()) };
        names.cast::<PyList>()?.iter().try_for_each(|name| given.discard(name).map(drop))
    })
}
