"""The source follows the rules without which the compiled build would differ from pure Python."""

import ast
from pathlib import Path

import pytest

from kvorum.compiler.modules import compiled_modules
from tests.support.compiler_rules import Program
from tests.support.tidy import module_name

SOURCE = Path(__file__).parents[2] / "src"


@pytest.fixture(scope="module")
def program():
    modules = {
        module_name(path.relative_to(SOURCE)): ast.parse(path.read_text(encoding="utf-8"))
        for path in sorted(SOURCE.glob("kvorum/**/*.py"))
    }
    compiled = {module_name(path) for path in compiled_modules()}
    assert compiled <= modules.keys()
    return Program(modules, compiled)


@pytest.mark.long
def test_no_interpreted_class_inherits_from_a_compiled_class_that_forbids_it(program):
    assert not program.forbidden_subclasses(), "use composition, or allow_interpreted_subclasses"


def test_no_compiled_module_defines_a_type_for_msgspec(program):
    assert not program.compiled_msgspec_types(), "move these to a module that is not compiled"


def planted(compiled, interpreted):
    return Program({"fast": ast.parse(compiled), "slow": ast.parse(interpreted)}, {"fast"})


@pytest.mark.parametrize(
    "subclass",
    [
        "from fast import A\nclass B(Other, A): ...",
        "from fast import A as Base\nclass B(Base[int]): ...",
        "import fast\ndef f():\n    class B(fast.A): ...",
        "from fast import A\nBase = A\nclass B(Base): ...",
    ],
)
def test_forbidden_subclass_is_detected(subclass):
    assert planted("@trait\nclass A: ...", subclass).forbidden_subclasses() == ["slow.B(fast.A)"]
    allowing = "@mypyc_attr(allow_interpreted_subclasses=True)\nclass A: ..."
    assert planted(allowing, subclass).forbidden_subclasses() == []


def test_forbidden_subclass_of_an_exception_is_detected():
    program = planted("class A(Exception): ...", "from fast import A\nclass B(A): ...")
    assert program.forbidden_subclasses() == ["slow.B(fast.A)"]


@pytest.mark.parametrize(
    ("compiled", "interpreted"),
    [
        ("import msgspec\nclass A(msgspec.Struct, array_like=True): ...", ""),
        ("from slow import Message\nclass A(Message): ...", "class Message(msgspec.Struct): ..."),
        ("class A(NamedTuple): ...", "class B(msgspec.Struct):\n    rows: 'list[A]'"),
        ("class A(NamedTuple): ...", "Rows = list[A]\nmsgspec.json.decode(data, type=Rows)"),
        ("@dataclass\nclass A: ...", "msgspec.msgpack.encode(A())"),
    ],
)
def test_compiled_type_for_msgspec_is_detected(compiled, interpreted):
    program = planted(compiled, f"import msgspec\nfrom fast import A\n{interpreted}")
    assert program.compiled_msgspec_types() == ["fast.A"]


def test_no_compiled_exception_has_a_method(program):
    assert not program.compiled_exception_methods(), "use isinstance or a function"
    faulty = planted("class A(ValueError):\n    def b(self): ...", "")
    assert faulty.compiled_exception_methods() == ["fast.A.b"]
