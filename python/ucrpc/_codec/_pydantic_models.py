"""Makes pydantic's models of their form in JSON, which has the names of the fields and never their aliases."""

import collections
import functools
import inspect
import sys
import types
from collections.abc import Callable, Iterator
from typing import Annotated, Any

from . import _unset
from ._type_tree import Search, TypeNode, has_hook, is_model, tree_of
from ._unset import Unset

_SCALARS = (str, int, float, bool, type(None))
_EDITS_OF_TEXT = ("to_lower", "to_upper", "strip_whitespace", "str_to_lower", "str_to_upper", "str_strip_whitespace")


class Restorer:
    """Knows one class of models, with all that its fields contain."""

    def __init__(self, model: Any):
        self._model = model
        self.tree = tree_of(model)
        self._with_models = Search(self.tree, lambda it: is_model(it.kind)).above
        # Inside a union, it is not certain which model pydantic will choose.
        self._with_defaults = Search(self.tree, _has_defaults, enters_unions=False)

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

        self.classes = {it["cls"] for it in nodes if isinstance(it.get("cls"), type)}
        """The models and dataclasses in its annotations, and itself."""
        # pydantic has a `model_post_init` of its own for a class with private attributes.
        has_post_init = any(
            it.model_post_init.__name__ != "init_private_attributes"
            for it in self.classes
            if is_model(it) and it.__pydantic_post_init__
        )
        self.has_validators = has_init or has_post_init or any(it.startswith("function-") for it in kinds)
        """Validators, serializers or the methods of a model see the values."""
        self.runs_code = self.has_validators or any(map(has_hook, self.classes))

        has_privates = any(it.__private_attributes__ for it in self.classes if is_model(it))
        self.makes_factories = bool(Search(self.tree, lambda it: it.kind is collections.defaultdict).nodes)
        """pydantic gives such a field the factory that its annotation suggests, which may not be the sender's."""
        excludes = any(it.get("serialization_exclude") is True or "serialization_exclude_if" in it for it in nodes)
        edits_text = any(it.get(key) is True for it in nodes for key in _EDITS_OF_TEXT)
        # An extra field can have the name of a field with an alias.
        may_collide = bool(aliases) and any(it.get("extra_fields_behavior") == "allow" for it in nodes)
        self.may_change = self.runs_code or has_privates or excludes or "union" in kinds or edits_text or may_collide
        self.may_change |= self.makes_factories

        has_more = any("serialization" in it for it in nodes)
        has_more |= any(it.get("extra_fields_behavior") == "allow" or it.get("root_model") is True for it in nodes)
        is_overridden = model.model_dump is not sys.modules["pydantic.main"].BaseModel.model_dump
        self.dumps_its_fields = not (has_more or excludes or is_overridden)
        """Its dump has exactly the values of its fields, in the order of its `__dict__`."""

    def restore(self, plain: Any, converted: dict[str, Any], unset: Unset) -> Any:
        """`converted` replaces some of the fields in `plain`, which loses those that pydantic fills in itself."""
        if unset:
            self._drop_defaults([plain], unset)
        if self._needs_aliases:
            given = self._as_input(self.tree, plain, converted)
        else:
            given = plain | converted if converted else plain

        model = self._model.model_validate(given, strict=False, by_alias=self._accepts_aliases, by_name=True)
        if unset:
            _unset.apply(model, plain, unset)
        return model

    def restore_list(self, plain: list[Any], unset: Unset) -> list[Any]:
        """Gives the results of `restore` for all items, in a fraction of the time."""
        if self._list_validator is None:
            return [self.restore(it, {}, unset) for it in plain]

        if unset:
            self._drop_defaults(plain, unset)
        models: list[Any] = self._list_validator(plain, strict=False, by_alias=self._accepts_aliases, by_name=True)
        if unset:
            _unset.apply(models, plain, unset)
        return models

    @functools.cached_property
    def _list_validator(self) -> Callable[..., Any] | None:
        """`None` if each item needs code of its own. It stops at the first error, because a peer may send many."""
        pydantic = sys.modules["pydantic"]
        is_overridden = (
            inspect.getattr_static(self._model, "model_validate") is not vars(pydantic.BaseModel)["model_validate"]
        )
        if self._needs_aliases or is_overridden:
            return None
        hint: Any = Annotated[types.GenericAlias(list, self._model), pydantic.FailFast()]
        # An error's text would otherwise have the inputs that the model hides.
        config = {"hide_input_in_errors": self._model.model_config.get("hide_input_in_errors", False)}
        validate: Callable[..., Any] = pydantic.TypeAdapter(hint, config=config).validate_python
        return validate

    def _drop_defaults(self, models: list[Any], unset: Unset) -> None:
        """pydantic does not validate a default, so a validator could refuse or change one that it gets as input."""
        for node, values in self._with_defaults.columns_of(models):
            for name, default in _scalar_defaults(node.kind).items():
                for fields in values:
                    is_unset = name in unset.get(id(fields), ())
                    if is_unset and type(value := fields.get(name, ...)) is type(default) and value == default:
                        del fields[name]

    def _as_input(self, node: TypeNode, plain: Any, converted: dict[str, Any]) -> Any:
        """What the sender's constructors have got, with aliases in place of names."""
        if not isinstance(plain, list | dict) or not (node in self._with_models or is_model(node.kind)):
            return plain

        members = {key: self._as_input(part, it, {}) for key, part, it in node.members(plain)}
        if node.options:
            given = members[None]
            return given | converted if converted else given
        if isinstance(plain, list):
            return [members.get(index, it) for index, it in enumerate(plain)]

        given = plain | members | converted
        return _with_aliases(node.kind, given) if is_model(node.kind) else given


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


@functools.lru_cache(maxsize=1024)
def _scalar_defaults(model: Any) -> dict[str, Any]:
    return {name: it.default for name, it in model.model_fields.items() if type(it.default) in _SCALARS}


def _has_defaults(node: TypeNode) -> bool:
    return is_model(node.kind) and not node.options and bool(_scalar_defaults(node.kind))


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
