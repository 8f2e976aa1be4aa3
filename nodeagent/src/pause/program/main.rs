//! The program of the pause image: it holds the namespaces of a pod, and waits for signals.
//!
//! One such process runs for each pod, so it uses neither the standard library nor a C library. It needs no file of the host, and
//! its only private memory is its stack. `build.rs` compiles it for Linux on x86-64 and AArch64.
//!
//! Upstream: `build/pause/linux/pause.c`.

#![no_std]
#![no_main]

use core::arch::{asm, naked_asm};
use core::ptr;

const SIGINT: isize = 2;
const SIGTERM: isize = 15;
const SIGCHLD: isize = 17;

/// A signal set has one bit for each signal.
static ALL_SIGNALS: u64 = u64::MAX;

/// The seccomp filter. Each system call that `main` does not need fails with EPERM.
static FILTER: [Instruction; 13] = [
    // The same number means another system call in another calling convention, such as that of 32-bit programs.
    Instruction::load(ARCHITECTURE_OFFSET),
    Instruction::skip_next_if_equal(machine::AUDIT_ARCH),
    Instruction::answer(FAIL_WITH_EPERM),
    Instruction::load(NUMBER_OFFSET),
    Instruction::skip_next_unless_equal(machine::RT_SIGPROCMASK),
    Instruction::answer(ALLOW),
    Instruction::skip_next_unless_equal(machine::RT_SIGTIMEDWAIT),
    Instruction::answer(ALLOW),
    Instruction::skip_next_unless_equal(machine::WAIT4),
    Instruction::answer(ALLOW),
    Instruction::skip_next_unless_equal(machine::EXIT),
    Instruction::answer(ALLOW),
    Instruction::answer(FAIL_WITH_EPERM),
];

/// The offsets of two fields in the kernel's `seccomp_data`.
const NUMBER_OFFSET: u32 = 0;
const ARCHITECTURE_OFFSET: u32 = 4;

const ALLOW: u32 = 0x7fff_0000;
const FAIL_WITH_EPERM: u32 = 0x0005_0001;

extern "C" fn main() -> ! {
    confine();

    // The kernel discards an unblocked signal without a handler for the first process of a namespace.
    block_signals();

    loop {
        match wait_for_signal() {
            SIGINT | SIGTERM => exit(0),
            // Containers that share the process namespace leave their orphans to this process.
            SIGCHLD => while reap_child() {},
            _ => {}
        }
    }
}

/// Installs the filter. A kernel or an emulator without seccomp refuses it, and the program goes on.
fn confine() {
    const PR_SET_SECCOMP: usize = 22;
    const PR_SET_NO_NEW_PRIVS: usize = 38;
    const SECCOMP_MODE_FILTER: usize = 2;
    const ENABLE: usize = 1;

    // Without this flag, only a privileged process may install a filter.
    // SAFETY: The call has no pointers.
    unsafe { syscall(machine::PRCTL, [PR_SET_NO_NEW_PRIVS, ENABLE, 0, 0]) };

    let program = FilterProgram {
        length: FILTER.len() as u16,
        instructions: FILTER.as_ptr(),
    };

    let arguments = [PR_SET_SECCOMP, SECCOMP_MODE_FILTER, address(&program), 0];

    // SAFETY: The kernel only reads `program` and the instructions, which outlive the call.
    unsafe { syscall(machine::PRCTL, arguments) };
}

fn block_signals() {
    const SIG_BLOCK: usize = 0;
    const NO_OLD_SET: usize = 0;

    let arguments = [SIG_BLOCK, address(&ALL_SIGNALS), NO_OLD_SET, size_of::<u64>()];

    // SAFETY: The kernel only reads the set.
    unsafe { syscall(machine::RT_SIGPROCMASK, arguments) };
}

/// Returns the number of the signal, or a negative error number if the wait was interrupted.
fn wait_for_signal() -> isize {
    const NO_DETAILS: usize = 0;
    const NO_TIMEOUT: usize = 0;

    let arguments = [address(&ALL_SIGNALS), NO_DETAILS, NO_TIMEOUT, size_of::<u64>()];

    // SAFETY: The kernel only reads the set.
    unsafe { syscall(machine::RT_SIGTIMEDWAIT, arguments) }
}

/// Returns whether a child had exited. One SIGCHLD can stand for several children.
fn reap_child() -> bool {
    const ANY_CHILD: usize = -1_isize as usize;
    const NO_STATUS: usize = 0;
    const WNOHANG: usize = 1;
    const NO_USAGE: usize = 0;

    // SAFETY: Both pointers are null, so the kernel writes nothing.
    let pid = unsafe { syscall(machine::WAIT4, [ANY_CHILD, NO_STATUS, WNOHANG, NO_USAGE]) };

    pid > 0
}

fn exit(code: usize) -> ! {
    loop {
        // SAFETY: The call has no pointers.
        unsafe { syscall(machine::EXIT, [code, 0, 0, 0]) };
    }
}

/// The compiler demands a handler, although nothing here can panic.
#[panic_handler]
fn on_panic(_: &core::panic::PanicInfo<'_>) -> ! {
    exit(1)
}

fn address<T>(value: &T) -> usize {
    ptr::from_ref(value).expose_provenance()
}

/// The kernel's `sock_fprog`.
#[repr(C)]
struct FilterProgram {
    length: u16,
    instructions: *const Instruction,
}

/// The kernel's `sock_filter`: an instruction of classic BPF.
#[repr(C)]
struct Instruction {
    operation: u16,
    skip_if_true: u8,
    skip_if_false: u8,
    operand: u32,
}

impl Instruction {
    const LOAD: u16 = 0x20;
    const JUMP_IF_EQUAL: u16 = 0x15;
    const RETURN: u16 = 0x06;

    const fn load(offset: u32) -> Self {
        Self::new(Self::LOAD, offset)
    }

    const fn skip_next_if_equal(value: u32) -> Self {
        Self {
            skip_if_true: 1,
            ..Self::new(Self::JUMP_IF_EQUAL, value)
        }
    }

    const fn skip_next_unless_equal(value: u32) -> Self {
        Self {
            skip_if_false: 1,
            ..Self::new(Self::JUMP_IF_EQUAL, value)
        }
    }

    const fn answer(action: u32) -> Self {
        Self::new(Self::RETURN, action)
    }

    const fn new(operation: u16, operand: u32) -> Self {
        Self {
            operation,
            skip_if_true: 0,
            skip_if_false: 0,
            operand,
        }
    }
}

#[cfg(target_arch = "x86_64")]
mod machine {
    pub const AUDIT_ARCH: u32 = 0xc000_003e;

    pub const RT_SIGPROCMASK: u32 = 14;
    pub const EXIT: u32 = 60;
    pub const WAIT4: u32 = 61;
    pub const RT_SIGTIMEDWAIT: u32 = 128;
    pub const PRCTL: u32 = 157;
}

#[cfg(target_arch = "aarch64")]
mod machine {
    pub const AUDIT_ARCH: u32 = 0xc000_00b7;

    pub const EXIT: u32 = 93;
    pub const RT_SIGPROCMASK: u32 = 135;
    pub const RT_SIGTIMEDWAIT: u32 = 137;
    pub const PRCTL: u32 = 167;
    pub const WAIT4: u32 = 260;
}

/// The kernel starts the process here. The call instruction aligns the stack as a function expects it.
#[unsafe(naked)]
#[unsafe(no_mangle)]
extern "C" fn _start() -> ! {
    #[cfg(target_arch = "x86_64")]
    naked_asm!("call {}", sym main);

    #[cfg(target_arch = "aarch64")]
    naked_asm!("bl {}", sym main);
}

/// Makes a system call. Its fifth argument is zero, which `prctl` demands.
///
/// # Safety
/// Each argument that the call treats as a pointer is null or valid for what the call does with it.
unsafe fn syscall(number: u32, arguments: [usize; 4]) -> isize {
    let result;

    // SAFETY: The kernel changes only the registers that are listed as outputs.
    #[cfg(target_arch = "x86_64")]
    unsafe {
        asm!(
            "syscall",
            inlateout("rax") number as usize => result,
            in("rdi") arguments[0],
            in("rsi") arguments[1],
            in("rdx") arguments[2],
            in("r10") arguments[3],
            in("r8") 0_usize,
            lateout("rcx") _,
            lateout("r11") _,
            options(nostack),
        );
    }

    // SAFETY: The kernel changes only the register of the result.
    #[cfg(target_arch = "aarch64")]
    unsafe {
        asm!(
            "svc #0",
            in("x8") number as usize,
            inlateout("x0") arguments[0] => result,
            in("x1") arguments[1],
            in("x2") arguments[2],
            in("x3") arguments[3],
            in("x4") 0_usize,
            options(nostack),
        );
    }

    result
}
