"""Computes on each GPU that this process sees, and prints what happened as JSON. Standard library only.

`selftest` sends the text of this file as a task. It needs the vendor's library, but no toolkit and no compiler.
"""

from __future__ import annotations

import ctypes
import glob
import json
import os
import platform
import sys
import uuid
from ctypes import byref, c_char_p, c_int, c_size_t, c_uint32, c_void_p
from typing import Any

_NUMBERS = 256
#: Enough to need the card's memory, and little enough for a card that a desktop uses.
_ALLOCATED_BYTES = c_size_t(256 << 20)
_NO_DEVICE = 100  #: the error of both CUDA and HIP for a process that sees no card
_PATTERN = 0x0DE9A13A
_VARIABLES = ("CUDA_VISIBLE_DEVICES", "ROCR_VISIBLE_DEVICES", "HIP_VISIBLE_DEVICES", "CUDA_DEVICE_ORDER")
#: Each thread writes the square of its number. The driver compiles this for whatever card it has.
_SQUARES_PTX = b"""
.version 6.0
.target sm_50
.address_size 64
.visible .entry squares(.param .u64 output) {
    .reg .b32 %number, %square;
    .reg .b64 %place;
    ld.param.u64 %place, [output];
    cvta.to.global.u64 %place, %place;
    mov.u32 %number, %tid.x;
    mul.lo.u32 %square, %number, %number;
    mad.wide.u32 %place, %number, 4, %place;
    st.global.u32 [%place], %square;
    ret;
}
"""


class _CallFailed(RuntimeError):
    """A function of the GPU library has returned an error code."""

    def __init__(self, function: str, code: int, name: str) -> None:
        super().__init__(f"{function} returned the error {code} ({name})")
        self.code = code


class _Driver:
    """Calls CUDA or HIP through ctypes. Both have the same functions under different prefixes."""

    def __init__(self, library: str, prefix: str) -> None:
        self._library = ctypes.CDLL(library)
        self._prefix = prefix

    def call(self, name: str, *arguments: object) -> None:
        """Calls a function of the GPU library by its name without the prefix.

        Errors: _CallFailed.
        """
        if code := self._library[self._prefix + name](*arguments):
            raise _CallFailed(self._prefix + name, code, self._error_name(code))

    def _error_name(self, code: int) -> str:
        name = c_char_p()
        if self._prefix == "cu":
            self._library.cuGetErrorName(code, byref(name))
        else:
            self._library.hipGetErrorName.restype = c_char_p
            name.value = self._library.hipGetErrorName(code)
        return (name.value or b"unknown").decode(errors="replace")

    def number(self, name: str, *arguments: object) -> int:
        """Calls a function that returns an int through its first parameter."""
        result = c_int()
        self.call(name, byref(result), *arguments)
        return result.value

    def pointer(self, name: str, *arguments: object) -> c_void_p:
        """Calls a function that returns a pointer through its first parameter."""
        result = c_void_p()
        self.call(name, byref(result), *arguments)
        return result


def _try_nvidia(driver: _Driver, device: int) -> dict[str, Any]:
    """Runs a kernel that squares numbers on an NVIDIA GPU. Returns the GPU's UUID, and whether the result is right."""
    identity, numbers = ctypes.create_string_buffer(16), (c_uint32 * _NUMBERS)()
    size = c_size_t(ctypes.sizeof(numbers))
    driver.call("DeviceGetUuid_v2", identity, device)  # unlike the first version, this tells MIG instances apart
    driver.call("CtxSetCurrent", driver.pointer("DevicePrimaryCtxRetain", device))
    kernel = driver.pointer("ModuleGetFunction", driver.pointer("ModuleLoadData", _SQUARES_PTX), b"squares")
    memory = driver.pointer("MemAlloc_v2", _ALLOCATED_BYTES)
    grid, block, parameters = (1, 1, 1), (_NUMBERS, 1, 1), (c_void_p * 1)(ctypes.addressof(memory))
    driver.call("LaunchKernel", kernel, *grid, *block, 0, None, parameters, None)
    driver.call("MemcpyDtoH_v2", numbers, memory, size)  # waits for the kernel
    is_right = list(numbers) == [number**2 for number in range(_NUMBERS)]
    return {"uuid": str(uuid.UUID(bytes=identity.raw)), "is_right": is_right}


def _try_amd(driver: _Driver, device: int) -> dict[str, Any]:
    """Fills memory on an AMD GPU. Returns the GPU's UUID, and whether the memory reads back right.

    AMD has no portable code like PTX, so this uses the runtime's own fill kernel.
    """
    identity, numbers = ctypes.create_string_buffer(16), (c_uint32 * _NUMBERS)()
    size = c_size_t(ctypes.sizeof(numbers))
    driver.call("DeviceGetUuid", identity, device)  # 16 hexadecimal digits, as text
    driver.call("SetDevice", device)
    memory = driver.pointer("Malloc", _ALLOCATED_BYTES)
    driver.call("MemsetD32", memory, _PATTERN, c_size_t(_NUMBERS))
    driver.call("MemcpyDtoH", numbers, memory, size)
    return {"uuid": identity.value.decode(errors="replace"), "is_right": set(numbers) == {_PATTERN}}


def _hip() -> _Driver | None:
    """Loads the system's HIP library, or returns None. Its absence is no fault, since PyTorch bundles its own."""
    places = (*glob.glob("/opt/rocm/lib/libamdhip64.so.?"), *glob.glob("/usr/lib/*/libamdhip64.so.?"))
    for library in ("libamdhip64.so", *places):
        try:
            return _Driver(library, "hip")
        except OSError:
            continue
    return None


def _try_cards(report: dict[str, Any]) -> None:
    """Computes on each GPU that this process sees, and adds the results to the report."""
    if not report["numbers"] and os.environ.get("CUDA_VISIBLE_DEVICES") != "":
        report["untested"] = "cards are not hidden from tasks that ask for none (hide_gpus)"
        return
    is_amd = os.environ.get("HIP_VISIBLE_DEVICES") == os.environ["CUDA_VISIBLE_DEVICES"]
    driver = _hip() if is_amd else _Driver("libcuda.so.1", "cu")
    if driver is None:
        report["untested"] = "its host has no libamdhip64"
        return
    report["driver"] = f"{'HIP' if is_amd else 'CUDA'} {driver.number('DriverGetVersion')}"
    try:
        driver.call("Init", 0)
        count = driver.number("GetDeviceCount" if is_amd else "DeviceGetCount")
    except _CallFailed as error:
        # Without a card, HIP's Init may fail in other ways too. Such a process can use no card either.
        if report["numbers"] or not (error.code == _NO_DEVICE or is_amd):
            raise
        return
    for index in range(count):
        report["seen"].append((_try_amd if is_amd else _try_nvidia)(driver, driver.number("DeviceGet", index)))


def _listed(variable: str) -> list[str]:
    return [entry for entry in os.environ.get(variable, "").split(",") if entry]


def main() -> None:
    """Prints the report as one line of JSON, even if the driver fails."""
    report = {
        "numbers": list(map(int, _listed("DEPALMA_GPUS"))),
        "uuids": _listed("DEPALMA_GPU_UUIDS"),
        "variables": " ".join(f"{name}={os.environ[name]}" for name in _VARIABLES if name in os.environ),
        "system": platform.platform(),
        "seen": [],
    }
    try:
        _try_cards(report)
    except (OSError, AttributeError, _CallFailed) as error:  # no library, no such function, or an error code
        report["error"] = str(error)
    sys.stdout.write(json.dumps(report) + "\n")


if __name__ == "__main__":
    main()
