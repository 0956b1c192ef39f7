"""The expressions and variables by which an image requires a driver."""

from __future__ import annotations

import operator
import random

import pytest
from msgspec.structs import replace

from depalma.model.software.driver_requirements import DriverFacts, compatibility_warning, driver_requirements, evaluate
from depalma.model.software.images import Image, PlatformImage
from tests.support.seeds import SEED

GEFORCE = DriverFacts("x86_64", "550.54.15", "12.4", "geforce", "8.6")
TESLA = replace(GEFORCE, brand="tesla")
REQUIRE = "NVIDIA_REQUIRE_CUDA"
CUDA_13 = {REQUIRE: "cuda>=13.0 brand=tesla,driver>=535,driver<536 brand=tesla,driver>=550,driver<551"}
NGC = {REQUIRE: "cuda>=9.0", "CUDA_VERSION": "13.1.1.006", "_CUDA_COMPAT_PATH": "/usr/local/cuda/compat"}
OPERATORS = {
    "=": operator.eq,
    "!=": operator.ne,
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
}


def image_with(variables: dict[str, str]) -> Image:
    return Image("cuda", platforms=(PlatformImage("x86_64", env=variables), PlatformImage("aarch64")))


def random_version(rng: random.Random) -> tuple[str, list[int]]:
    """Returns a text, and its numbers filled up to three."""
    numbers = rng.choices([0, 2, 10], k=rng.randint(1, 3))
    return ".".join(str(each).zfill(rng.randint(1, 2)) for each in numbers), [*numbers, 0, 0][:3]


def random_condition(rng: random.Random, versions: dict[str, tuple[str, list[int]]]) -> tuple[str, bool]:
    """Returns a condition, and whether it holds for a Tesla with these versions."""
    name = rng.choice([*versions, "brand"])
    if name == "brand":
        sign, text = rng.choice(["=", "!="]), rng.choice(["tesla", "titan", "teslas"])
        holds = OPERATORS[sign]("tesla", text)
    else:
        sign, (text, numbers) = rng.choice(list(OPERATORS)), random_version(rng)
        holds = OPERATORS[sign](versions[name][1], numbers)
    return rng.choice([str.lower, str.upper])(name + sign + text), holds


def test_a_random_expression_means_what_it_was_built_from():
    rng = random.Random(SEED)
    for _ in range(2000):
        versions = {name: random_version(rng) for name in ("driver", "cuda", "arch")}
        driver = DriverFacts("x86_64", versions["driver"][0], versions["cuda"][0], "tesla", versions["arch"][0])
        tree = [[random_condition(rng, versions) for _ in range(rng.randint(1, 3))] for _ in range(rng.randint(1, 3))]
        space, comma = " " * rng.randint(1, 2), "," * rng.randint(1, 2)
        expression = space.join(comma.join(text for text, _ in alternative) for alternative in tree)
        expected = any(all(holds for _, holds in alternative) for alternative in tree)
        assert evaluate(expression, driver) is expected, (expression, driver)


def test_random_texts_never_raise_and_are_never_quoted():
    rng = random.Random(SEED)
    pieces = ["cuda>=", "cuda>=13", "brand=", "driver", "12", "9" * 5000, "secret", *"<>=!., 0\n\u0663"]
    for _ in range(2000):
        first, second, cuda = ("".join(rng.choices(pieces, k=rng.randrange(6))) for _ in range(3))
        image = image_with(rng.choice([{}, NGC]) | {REQUIRE: first, "CUDA_VERSION": second})
        driver = rng.choice([GEFORCE, replace(GEFORCE, cuda=cuda)])
        messages = [each.described(driver) for each in driver_requirements(image, {}) if each.rejects(driver)]
        assert "secret" not in "".join([*messages, compatibility_warning(image, {}, driver)])


@pytest.mark.parametrize("malformed", ["cuda", "cuda>=", ">=1", "cuda==12.4", "cuda>=.1", "cuda>1a", "brand>a", "os=1"])
def test_a_malformed_condition_counts_only_once_it_is_reached(malformed):
    assert evaluate(f"{malformed} cuda>=12", GEFORCE) is None
    assert evaluate(f"cuda>=12 {malformed}", GEFORCE) is True
    assert evaluate(f"cuda>=13,{malformed}", GEFORCE) is False


@pytest.mark.parametrize(
    ("of_image", "of_job", "driver", "is_accepted"),
    [
        (CUDA_13, {}, GEFORCE, False),
        (CUDA_13, {}, TESLA, True),
        (CUDA_13, {}, replace(TESLA, version="545.23"), False),
        (CUDA_13, {}, replace(GEFORCE, machine="aarch64"), True),
        (CUDA_13, {}, replace(GEFORCE, cuda=""), True),
        (CUDA_13, {"NVIDIA_DISABLE_REQUIRE": "true"}, GEFORCE, True),
        (CUDA_13, {"NVIDIA_DISABLE_REQUIRE": "yes"}, GEFORCE, False),
        (CUDA_13 | {"NVIDIA_DISABLE_REQUIRE": "1"}, {}, GEFORCE, True),
        (CUDA_13 | {"NVIDIA_DISABLE_REQUIRE": "1"}, {"NVIDIA_DISABLE_REQUIRE": "0"}, GEFORCE, False),
        ({REQUIRE: "cuda>=12.8"}, {}, GEFORCE, True),
        ({REQUIRE: "cuda>=12.8,driver>=570"}, {}, GEFORCE, False),
        ({REQUIRE: "cuda>=12.8"}, {REQUIRE: "cuda>=12.8"}, GEFORCE, False),
        ({REQUIRE: "cuda>=10.2"}, {}, replace(GEFORCE, cuda="10.1"), False),
        ({REQUIRE: "cuda>=12.0", "NVIDIA_REQUIRE_ARCH": "arch>=9.0"}, {}, GEFORCE, False),
        ({"NVIDIA_REQUIRE_JETPACK": "csv-mounts=all"}, {}, GEFORCE, True),
        ({"CUDA_VERSION": "13.0.1"}, {}, GEFORCE, False),
        ({}, {"CUDA_VERSION": "13.0.1"}, GEFORCE, True),
        (NGC, {}, GEFORCE, False),
        (NGC, {}, TESLA, True),
        (NGC, {}, replace(GEFORCE, cuda="13.0"), True),
    ],
)
def test_the_variables_of_the_image_and_the_job_decide(of_image, of_job, driver, is_accepted):
    assert any(each.rejects(driver) for each in driver_requirements(image_with(of_image), of_job)) != is_accepted


def test_a_job_is_warned_if_it_relies_on_compatibility():
    assert "PTX may fail" in compatibility_warning(image_with({REQUIRE: "cuda>=12.8"}), {}, GEFORCE)
    assert "CUDA may fail" in compatibility_warning(image_with(NGC), {}, TESLA)
    assert not compatibility_warning(image_with(NGC), {"NVIDIA_DISABLE_REQUIRE": "1"}, TESLA)
    assert not compatibility_warning(image_with({REQUIRE: "cuda>=12.4"}), {}, GEFORCE)
