// A library for LD_PRELOAD that records which functions `kontiki server` and `kontiki agent` call, on amd64.
//
// It puts a breakpoint at each address in the file $ORDER/addresses. The first call of a function removes its breakpoint, and appends
// the address to $ORDER/server or $ORDER/agent. Other programs are left alone.

#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <link.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <ucontext.h>
#include <unistd.h>

enum { BREAKPOINT = 0xcc, PAGE_BYTES = 4096, DIGITS = 16 };

// Where the program is loaded.
static unsigned char *program;
// The bytes that the breakpoints have replaced, by address.
static unsigned char *replaced;
static char calls[PATH_MAX];

static void check(int succeeded, const char *what) {
    if (!succeeded) {
        perror(what);
        _exit(1);
    }
}

// The file is not kept open, because the program hands its descriptors to its successor.
static void on_breakpoint(int number, siginfo_t *details, void *context) {
    greg_t *next = &((ucontext_t *)context)->uc_mcontext.gregs[REG_RIP];
    int interrupted_errno = errno;

    *next -= 1;
    size_t address = (unsigned char *)*next - program;
    program[address] = replaced[address];

    char line[DIGITS + 1] = {[DIGITS] = '\n'};
    for (int digit = DIGITS - 1; digit >= 0; digit--, address /= 16) {
        line[digit] = "0123456789abcdef"[address % 16];
    }

    int file = open(calls, O_WRONLY | O_APPEND | O_CREAT | O_CLOEXEC, 0600);
    check(write(file, line, sizeof line) == sizeof line, calls);
    close(file);

    errno = interrupted_errno;
}

// The first object is the program itself.
static int open_code(struct dl_phdr_info *object, size_t size, void *unused) {
    program = (unsigned char *)object->dlpi_addr;

    for (const Elf64_Phdr *segment = object->dlpi_phdr; segment < object->dlpi_phdr + object->dlpi_phnum; segment++) {
        if (segment->p_type == PT_LOAD && (segment->p_flags & PF_X)) {
            size_t first = segment->p_vaddr / PAGE_BYTES * PAGE_BYTES;
            size_t end = segment->p_vaddr + segment->p_memsz;

            check(mprotect(program + first, end - first, PROT_READ | PROT_WRITE | PROT_EXEC) == 0, "mprotect");
            replaced = malloc(end);
        }
    }

    return 1;
}

__attribute__((constructor)) static void start(int count, char **arguments) {
    if (count < 2 || strcmp(program_invocation_short_name, "kontiki") != 0) {
        return;
    }

    if (strcmp(arguments[1], "server") != 0 && strcmp(arguments[1], "agent") != 0) {
        return;
    }

    snprintf(calls, sizeof calls, "%s/%s", getenv("ORDER"), arguments[1]);
    dl_iterate_phdr(open_code, NULL);

    struct sigaction action = {.sa_sigaction = on_breakpoint, .sa_flags = SA_SIGINFO};
    check(sigaction(SIGTRAP, &action, NULL) == 0, "sigaction");

    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/addresses", getenv("ORDER"));
    FILE *addresses = fopen(path, "r");
    check(addresses != NULL, path);

    for (size_t address; fscanf(addresses, "%zx", &address) == 1;) {
        replaced[address] = program[address];
        program[address] = BREAKPOINT;
    }

    fclose(addresses);
}
