"""The typed service for pydantic's models. It is apart, so that the other rows run without pydantic loaded."""

import pydantic


class Customer(pydantic.BaseModel):
    id: int
    name: str
    tags: list[str]
    score: float = 0.0


class Models:
    def models(self, value: list[Customer]) -> list[Customer]:
        return value
