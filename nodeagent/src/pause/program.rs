//! The program of the pause image as machine code: it waits for signals and does nothing else.
//!
//! ```text
//! forbid all system calls but the four that follow
//! block all signals
//! next:  wait for a signal
//!        SIGINT or SIGTERM: exit with 0
//!        SIGCHLD: collect every child that has exited, because containers that share the process namespace leave
//!        their orphans to this process
//!        go to next
//! ```
//!
//! The signals are blocked because the kernel discards an unblocked signal without a handler for the first process of a
//! namespace. A kernel or an emulator without seccomp refuses the filter, and the program goes on.

/// The address that the program is loaded at.
const BASE: u64 = 0x40_0000;
const FILE_HEADER: u16 = 64;
const SEGMENT_HEADER: u16 = 56;
const SEGMENTS: u16 = 2;
/// The offset of the seccomp filter, which follows the headers. The code contains its address.
const FILTER: u64 = FILE_HEADER as u64 + (SEGMENT_HEADER * SEGMENTS) as u64;
const _: () = assert!(BASE + FILTER == 0x40_00b0);

/// Returns the program as an ELF file, or `None` for an architecture that it has not been written for.
pub fn for_machine(architecture: &str) -> Option<Vec<u8>> {
    match architecture {
        "x86_64" => Some(executable(62, [14, 128, 61, 60], &X86_64.concat())),
        "aarch64" => {
            let code: Vec<u8> = AARCH64.iter().flat_map(|word| word.to_le_bytes()).collect();
            Some(executable(183, [135, 137, 260, 93], &code))
        }
        _ => None,
    }
}

/// Returns a `sock_fprog` with its instructions, which allow only these system calls of this machine.
fn filter(machine: u16, calls: [u32; 4]) -> Vec<u8> {
    const LOAD: u16 = 0x20;
    const IF_EQUAL: u16 = 0x15;
    const RETURN: u16 = 0x06;
    const LITTLE_ENDIAN_64: u32 = 0xc000_0000;
    const FAIL_WITH_EPERM: u32 = 0x0005_0001;
    const ALLOW: u32 = 0x7fff_0000;

    // The operation, how many instructions it skips if it is true and if not, and its operand.
    let instructions: [(u16, [u8; 2], u32); 9] = [
        (LOAD, [0, 0], 4),
        (IF_EQUAL, [0, 5], LITTLE_ENDIAN_64 | u32::from(machine)),
        (LOAD, [0, 0], 0),
        (IF_EQUAL, [4, 0], calls[0]),
        (IF_EQUAL, [3, 0], calls[1]),
        (IF_EQUAL, [2, 0], calls[2]),
        (IF_EQUAL, [1, 0], calls[3]),
        (RETURN, [0, 0], FAIL_WITH_EPERM),
        (RETURN, [0, 0], ALLOW),
    ];

    let mut bytes = [instructions.len() as u64, BASE + FILTER + 16]
        .map(u64::to_le_bytes)
        .concat();

    for (operation, skips, operand) in instructions {
        bytes.extend(
            operation
                .to_le_bytes()
                .into_iter()
                .chain(skips)
                .chain(operand.to_le_bytes()),
        );
    }

    bytes
}

/// Returns an ELF file with one segment that contains the headers, the filter for `calls` and the code. A second header says that
/// the stack is not executable.
fn executable(machine: u16, calls: [u32; 4], code: &[u8]) -> Vec<u8> {
    let filter = filter(machine, calls);
    let entry = FILTER + filter.len() as u64;
    let size = entry + code.len() as u64;
    let mut file = b"\x7fELF\x02\x01\x01\0\0\0\0\0\0\0\0\0".to_vec();

    let words = |file: &mut Vec<u8>, words: &[u32]| {
        words.iter().for_each(|word| file.extend(word.to_le_bytes()));
    };

    let longs = |file: &mut Vec<u8>, longs: &[u64]| {
        longs.iter().for_each(|long| file.extend(long.to_le_bytes()));
    };

    // An executable for `machine`, version 1: entry point, offset of the segment headers, no section headers, no flags.
    file.extend([2, 0]);
    file.extend(machine.to_le_bytes());
    words(&mut file, &[1]);
    longs(&mut file, &[BASE + entry, u64::from(FILE_HEADER), 0]);
    words(&mut file, &[0]);

    for half in [FILE_HEADER, SEGMENT_HEADER, SEGMENTS, 0, 0, 0] {
        file.extend(half.to_le_bytes());
    }

    // PT_LOAD, readable and executable: offset, addresses, sizes, alignment for pages of up to 64 KiB.
    words(&mut file, &[1, 5]);
    longs(&mut file, &[0, BASE, BASE, size, size, 0x1_0000]);

    // PT_GNU_STACK, readable and writable.
    words(&mut file, &[0x6474_e551, 6]);
    longs(&mut file, &[0, 0, 0, 0, 0, 16]);
    file.extend(filter);
    file.extend(code);
    file
}

#[rustfmt::skip]
const X86_64: [&[u8]; 43] = [
    &[0x6a, 0x26, 0x5f],             //       push 38; pop rdi PR_SET_NO_NEW_PRIVS
    &[0x6a, 0x01, 0x5e],             //       push 1; pop rsi
    &[0x31, 0xd2],                   //       xor  edx, edx
    &[0x45, 0x31, 0xd2],             //       xor  r10d, r10d
    &[0x45, 0x31, 0xc0],             //       xor  r8d, r8d
    &[0xb8, 0x9d, 0x00, 0x00, 0x00], //       mov  eax, 157    prctl
    &[0x0f, 0x05],                   //       syscall
    &[0x6a, 0x16, 0x5f],             //       push 22; pop rdi PR_SET_SECCOMP
    &[0x6a, 0x02, 0x5e],             //       push 2; pop rsi  SECCOMP_MODE_FILTER
    &[0xba, 0xb0, 0x00, 0x40, 0x00], //       mov  edx, filter
    &[0xb8, 0x9d, 0x00, 0x00, 0x00], //       mov  eax, 157    prctl
    &[0x0f, 0x05],                   //       syscall
    &[0x6a, 0xff],                   //       push -1          the set of all signals, at rsp
    &[0x31, 0xff],                   //       xor  edi, edi    SIG_BLOCK
    &[0x48, 0x89, 0xe6],             //       mov  rsi, rsp
    &[0x31, 0xd2],                   //       xor  edx, edx
    &[0x6a, 0x08, 0x41, 0x5a],       //       push 8; pop r10  size of the set
    &[0x6a, 0x0e, 0x58],             //       push 14; pop rax rt_sigprocmask
    &[0x0f, 0x05],                   //       syscall
    &[0x48, 0x89, 0xe7],             // next: mov  rdi, rsp
    &[0x31, 0xf6],                   //       xor  esi, esi    no details
    &[0x31, 0xd2],                   //       xor  edx, edx    no time limit
    &[0x6a, 0x08, 0x41, 0x5a],       //       push 8; pop r10
    &[0xb8, 0x80, 0x00, 0x00, 0x00], //       mov  eax, 128    rt_sigtimedwait
    &[0x0f, 0x05],                   //       syscall
    &[0x83, 0xf8, 0x02],             //       cmp  eax, 2      SIGINT
    &[0x74, 0x20],                   //       je   end
    &[0x83, 0xf8, 0x0f],             //       cmp  eax, 15     SIGTERM
    &[0x74, 0x1b],                   //       je   end
    &[0x83, 0xf8, 0x11],             //       cmp  eax, 17     SIGCHLD
    &[0x75, 0xdf],                   //       jne  next
    &[0x6a, 0xff, 0x5f],             // reap: push -1; pop rdi any child
    &[0x31, 0xf6],                   //       xor  esi, esi    no status
    &[0x6a, 0x01, 0x5a],             //       push 1; pop rdx  WNOHANG
    &[0x45, 0x31, 0xd2],             //       xor  r10d, r10d  no resource usage
    &[0x6a, 0x3d, 0x58],             //       push 61; pop rax wait4
    &[0x0f, 0x05],                   //       syscall
    &[0x85, 0xc0],                   //       test eax, eax
    &[0x7f, 0xec],                   //       jg   reap
    &[0xeb, 0xc9],                   //       jmp  next
    &[0x31, 0xff],                   // end:  xor  edi, edi
    &[0x6a, 0x3c, 0x58],             //       push 60; pop rax exit
    &[0x0f, 0x05],                   //       syscall
];

#[rustfmt::skip]
const AARCH64: [u32; 44] = [
    0xd280_04c0, //       mov  x0, #38          PR_SET_NO_NEW_PRIVS
    0xd280_0021, //       mov  x1, #1
    0xd280_0002, //       mov  x2, #0
    0xd280_0003, //       mov  x3, #0
    0xd280_0004, //       mov  x4, #0
    0xd280_14e8, //       mov  x8, #167         prctl
    0xd400_0001, //       svc  #0
    0xd280_02c0, //       mov  x0, #22          PR_SET_SECCOMP
    0xd280_0041, //       mov  x1, #2           SECCOMP_MODE_FILTER
    0xd280_1602, //       mov  x2, #0xb0        the filter
    0xf2a0_0802, //       movk x2, #0x40, lsl 16
    0xd400_0001, //       svc  #0
    0x9280_0009, //       mov  x9, #-1
    0xf81f_0fe9, //       str  x9, [sp, #-16]!  the set of all signals, at sp
    0xd280_0000, //       mov  x0, #0           SIG_BLOCK
    0x9100_03e1, //       mov  x1, sp
    0xd280_0002, //       mov  x2, #0
    0xd280_0103, //       mov  x3, #8           size of the set
    0xd280_10e8, //       mov  x8, #135         rt_sigprocmask
    0xd400_0001, //       svc  #0
    0x9100_03e0, // next: mov  x0, sp
    0xd280_0001, //       mov  x1, #0           no details
    0xd280_0002, //       mov  x2, #0           no time limit
    0xd280_0103, //       mov  x3, #8
    0xd280_1128, //       mov  x8, #137         rt_sigtimedwait
    0xd400_0001, //       svc  #0
    0x7100_081f, //       cmp  w0, #2           SIGINT
    0x5400_01c0, //       b.eq end
    0x7100_3c1f, //       cmp  w0, #15          SIGTERM
    0x5400_0180, //       b.eq end
    0x7100_441f, //       cmp  w0, #17          SIGCHLD
    0x54ff_fea1, //       b.ne next
    0x9280_0000, // reap: mov  x0, #-1          any child
    0xd280_0001, //       mov  x1, #0           no status
    0xd280_0022, //       mov  x2, #1           WNOHANG
    0xd280_0003, //       mov  x3, #0           no resource usage
    0xd280_2088, //       mov  x8, #260         wait4
    0xd400_0001, //       svc  #0
    0x7100_001f, //       cmp  w0, #0
    0x54ff_ff2c, //       b.gt reap
    0x17ff_ffec, //       b    next
    0xd280_0000, // end:  mov  x0, #0
    0xd280_0ba8, //       mov  x8, #93          exit
    0xd400_0001, //       svc  #0
];

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;
    use std::process::Command;

    use super::*;

    /// The kernel runs the program: it waits, and exits with 0 on SIGTERM although it has no handler.
    #[test]
    fn the_program_ends_on_sigterm() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("pause");
        std::fs::write(&file, for_machine(std::env::consts::ARCH).expect("a program")).expect("a file");
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o755)).expect("an executable");
        let mut child = Command::new(&file).spawn().expect("the kernel accepts the file");

        let status = std::path::Path::new("/proc")
            .join(child.id().to_string())
            .join("status");

        // It sleeps only in rt_sigtimedwait.
        while !std::fs::read_to_string(&status)
            .expect("a running process")
            .contains("\nState:\tS")
        {
            std::thread::sleep(std::time::Duration::from_millis(1));
        }

        let filters = |file: &std::path::Path| -> Option<u32> {
            std::fs::read_to_string(file)
                .ok()?
                .lines()
                .find_map(|line| line.strip_prefix("Seccomp_filters:\t")?.parse().ok())
        };

        assert_eq!(
            filters(&status),
            filters("/proc/self/status".as_ref()).map(|inherited| inherited + 1)
        );

        let pid = rustix::process::Pid::from_child(&child);
        rustix::process::kill_process(pid, rustix::process::Signal::TERM).expect("a signal");
        assert_eq!(child.wait().expect("an exit status").code(), Some(0));
    }
}
