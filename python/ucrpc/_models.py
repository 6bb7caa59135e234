"""Makes pydantic's models of their form in JSON, which has the names of the fields and never their aliases."""

import functools
from collections.abc import Iterator, Set
from typing import Any

from . import _unset
from ._shapes import Search, Shape, is_model, shape_of
from ._unset import Unset

_SCALARS = (str, int, float, bool, type(None))
_EDITS_OF_TEXT = ("to_lower", "to_upper", "strip_whitespace", "str_to_lower", "str_to_upper", "str_strip_whitespace")


class Restorer:
    """Knows one class of models, with all that its fields contain."""

    def __init__(self, model: Any):
        self._model = model
        self.shape = shape_of(model)
        self._with_models = Search(self.shape, lambda it: is_model(it.kind)).above

        nodes = list(_nodes(model.__pydantic_core_schema__, set()))
        kinds = {it["type"] for it in nodes if isinstance(it.get("type"), str)}
        has_init = any(it.get("custom_init") is True for it in nodes)
        aliases = {path[0] for it in nodes for path in _paths(it.get("validation_alias"))}
        crossed = (
            path[0] != name and path[0] in fields
            for it in nodes
            if isinstance(fields := it.get("fields"), dict) and it.get("type") == "model-fields"
            for name, field in fields.items()
            for path in _paths(field.get("validation_alias"))
        )

        self.keys = {
            *model.model_fields,
            *(it[0] for field in model.model_fields.values() for it in _paths(field.validation_alias)),
        }
        """The names and the aliases of the fields."""

        # `by_name` does not pass an `__init__`.
        self._needs_aliases = bool(aliases) and has_init
        # A dictionary may use aliases, unless one is also the name of another field.
        self._accepts_aliases = self._needs_aliases or not any(crossed)

        has_hook = any(isinstance(it.get("post_init"), str | bool) and it["post_init"] for it in nodes)
        self.runs_code = has_init or has_hook or any(it.startswith("function-") for it in kinds)
        """Validators or serializers see the values."""

        edits_text = any(it.get(key) is True for it in nodes for key in _EDITS_OF_TEXT)
        # An extra field can have the name of a field with an alias.
        may_collide = bool(aliases) and any(it.get("extra_fields_behavior") == "allow" for it in nodes)
        self.may_change = self.runs_code or "union" in kinds or edits_text or may_collide

    def restore(self, plain: Any, converted: dict[str, Any], unset: Unset) -> Any:
        """`converted` replaces some of the fields in `plain`."""
        if unset or self._needs_aliases:
            given = self._as_input(self.shape, plain, unset, True, converted)
        else:
            given = plain | converted if converted else plain

        model = self._model.model_validate(given, strict=False, by_alias=self._accepts_aliases, by_name=True)
        if unset:
            _unset.apply(model, plain, unset)
        return model

    def _as_input(self, shape: Shape, plain: Any, unset: Unset, is_certain: bool, converted: dict[str, Any]) -> Any:
        """What the sender's constructors have got. Inside a union, it is not certain that `shape` will be chosen."""
        if not isinstance(plain, list | dict) or not (shape in self._with_models or is_model(shape.kind)):
            return plain

        is_certain &= len(shape.options) < 2
        members = {key: self._as_input(part, it, unset, is_certain, {}) for key, part, it in shape.members(plain)}
        if shape.options:
            given = members[None]
            return given | converted if converted else given
        if isinstance(plain, list):
            return [members.get(index, it) for index, it in enumerate(plain)]

        given = plain | members | converted
        if is_model(shape.kind):
            if is_certain:
                _drop_defaults(shape.kind, given, unset.get(id(plain), frozenset()))
            if self._needs_aliases:
                return _with_aliases(shape.kind, given)
        return given


restorer_of = functools.cache(Restorer)


def _nodes(schema: Any, seen: set[int]) -> Iterator[dict[str, Any]]:
    """The dictionaries in a core schema."""
    if isinstance(schema, dict | list | tuple) and id(schema) not in seen:
        seen.add(id(schema))
        if isinstance(schema, dict):
            yield schema
        for member in schema.values() if isinstance(schema, dict) else schema:
            yield from _nodes(member, seen)


def _paths(alias: Any) -> list[list[Any]]:
    """The places where pydantic looks for a field with this alias."""
    if hasattr(alias, "convert_to_aliases"):
        alias = alias.convert_to_aliases()
    if isinstance(alias, str):
        return [[alias]]
    if not isinstance(alias, list) or not alias:
        return []
    return alias if isinstance(alias[0], list) else [alias]


def _drop_defaults(model: Any, given: dict[str, Any], unset: Set[str]) -> None:
    """pydantic does not validate a default, so a validator could refuse or change one that it gets as input."""
    fields = model.model_fields
    for name in unset & fields.keys() & given.keys():
        default = fields[name].default
        if type(default) in _SCALARS and type(default) is type(given[name]) and default == given[name]:
            del given[name]


def _with_aliases(model: Any, given: dict[str, Any]) -> dict[str, Any]:
    if not model.model_config.get("validate_by_alias", True):
        return given

    paths = {name: it[0] for name, field in model.model_fields.items() if (it := _paths(field.validation_alias))}
    names = paths.keys() & given.keys()
    is_crossed = any(paths[name][0] in given for name in names)
    if model.model_config.get("validate_by_name") and not is_crossed:
        return given

    renamed = {key: it for key, it in given.items() if key not in names}
    for name in names:
        *outer, last = paths[name]
        place = renamed
        for key in outer:
            # pydantic also looks up an index in a dictionary.
            place[key] = dict(place.get(key, {}))
            place = place[key]
        place[last] = given[name]
    return renamed
