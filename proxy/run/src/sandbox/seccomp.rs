//! The system calls that a proxy of the node agent may make.
//!
//! All other calls fail with `ENOSYS`. Libraries take that for an older kernel, and fall back. For example, the C
//! library then uses `clone` in place of `clone3`, whose flags a filter cannot read.

use std::{collections::BTreeMap, env::consts::ARCH};

#[cfg_attr(not(test), expect(clippy::wildcard_imports, reason = "an import by name would repeat the whole list"))]
use nix::libc::*;
use seccompiler::{
    BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter, SeccompRule,
};

/// The calls that are allowed with any arguments.
#[rustfmt::skip]
const ALLOWED: &[c_long] = &[
    // Memory.
    SYS_brk, SYS_madvise, SYS_membarrier, SYS_mmap, SYS_mprotect, SYS_mremap, SYS_munmap,
    // Threads, signals and time. The filter is installed before the proxy is executed.
    SYS_execve, SYS_exit, SYS_exit_group, SYS_futex, SYS_kill, SYS_pidfd_open, SYS_prctl, SYS_restart_syscall, SYS_rseq, SYS_rt_sigaction,
    SYS_rt_sigprocmask, SYS_rt_sigreturn, SYS_sched_getaffinity, SYS_sched_yield, SYS_set_robust_list, SYS_set_tid_address, SYS_setpriority,
    SYS_sigaltstack, SYS_tgkill, SYS_tkill, SYS_clock_getres, SYS_clock_gettime, SYS_clock_nanosleep, SYS_gettimeofday, SYS_nanosleep,
    // Facts about the process and the machine.
    SYS_getcpu, SYS_getcwd, SYS_getegid, SYS_geteuid, SYS_getgid, SYS_getpid, SYS_getppid, SYS_getpriority, SYS_getrandom, SYS_getrusage,
    SYS_gettid, SYS_getuid, SYS_prlimit64, SYS_sysinfo, SYS_uname,
    // File descriptors.
    SYS_close, SYS_dup, SYS_dup3, SYS_epoll_create1, SYS_epoll_ctl, SYS_epoll_pwait, SYS_eventfd2, SYS_fcntl, SYS_ioctl, SYS_lseek, SYS_pipe2,
    SYS_ppoll, SYS_pread64, SYS_pwrite64, SYS_read, SYS_readv, SYS_splice, SYS_write, SYS_writev,
    // Files.
    SYS_faccessat, SYS_fchmod, SYS_fchmodat, SYS_fdatasync, SYS_flock, SYS_fstat, SYS_fstatfs, SYS_fsync, SYS_ftruncate, SYS_getdents64,
    SYS_getxattr, SYS_memfd_create, SYS_mkdirat, SYS_newfstatat, SYS_openat, SYS_readlinkat, SYS_renameat, SYS_renameat2, SYS_statfs,
    SYS_statx, SYS_unlinkat,
    // Sockets.
    SYS_accept4, SYS_bind, SYS_connect, SYS_getpeername, SYS_getsockname, SYS_getsockopt, SYS_listen, SYS_recvfrom, SYS_recvmsg,
    SYS_sendmmsg, SYS_sendmsg, SYS_sendto, SYS_setsockopt, SYS_shutdown,
];
/// Older forms of those calls, which newer architectures lack.
#[cfg(target_arch = "x86_64")]
#[rustfmt::skip]
const ALLOWED_LEGACY: &[c_long] = &[
    SYS_access, SYS_arch_prctl, SYS_chmod, SYS_dup2, SYS_epoll_wait, SYS_lstat, SYS_mkdir, SYS_open, SYS_poll, SYS_readlink, SYS_rename,
    SYS_rmdir, SYS_stat, SYS_time, SYS_unlink,
];
#[cfg(not(target_arch = "x86_64"))]
const ALLOWED_LEGACY: &[c_long] = &[];
/// The allowed protocols of each address family. 0 is the default protocol.
const SOCKETS: [(c_int, &[c_int]); 4] = [
    (AF_UNIX, &[0]),
    (AF_INET, &[0, IPPROTO_TCP, IPPROTO_UDP]),
    (AF_INET6, &[0, IPPROTO_TCP, IPPROTO_UDP]),
    (AF_NETLINK, &[NETLINK_ROUTE, NETLINK_SOCK_DIAG]),
];

/// Confines the calling thread, and the programs that it executes.
pub(super) fn install() -> anyhow::Result<()> {
    let argument = |index, operator, value: c_int| {
        SeccompCondition::new(index, SeccompCmpArgLen::Dword, operator, value.cast_unsigned().into())
    };
    let mut sockets = Vec::new();
    for (family, protocols) in SOCKETS {
        for protocol in protocols {
            sockets.push(SeccompRule::new(vec![
                argument(0, SeccompCmpOp::Eq, family)?,
                argument(2, SeccompCmpOp::Eq, *protocol)?,
            ])?);
        }
    }
    // A thread cannot have a user namespace of its own, and all other namespaces need a capability.
    let is_thread = SeccompCmpOp::MaskedEq(CLONE_THREAD.cast_unsigned().into());
    let thread = SeccompRule::new(vec![argument(0, is_thread, CLONE_THREAD)?])?;
    let mut rules: BTreeMap<_, _> = ALLOWED.iter().chain(ALLOWED_LEGACY).map(|call| (*call, Vec::new())).collect();
    rules.extend([(SYS_socket, sockets.clone()), (SYS_socketpair, sockets), (SYS_clone, vec![thread])]);
    let filter = SeccompFilter::new(
        rules,
        SeccompAction::Errno(ENOSYS.cast_unsigned()),
        SeccompAction::Allow,
        ARCH.try_into()?,
    )?;
    Ok(seccompiler::apply_filter(&BpfProgram::try_from(filter)?)?)
}

#[cfg(test)]
mod tests {
    use std::{net::TcpListener, process::Command, thread};

    use nix::{
        errno::Errno,
        sched::{CloneFlags, unshare},
    };
    use socket2::{Domain, Socket, Type};

    #[test]
    fn a_proxy_has_threads_and_ip_sockets_but_no_processes_or_namespaces() {
        let confined = thread::spawn(|| {
            super::install().unwrap();
            thread::spawn(|| TcpListener::bind("127.0.0.1:0")).join().unwrap().unwrap();
            assert_eq!(unshare(CloneFlags::CLONE_NEWUSER), Err(Errno::ENOSYS));
            for denied in
                [Command::new("true").status().map(drop), Socket::new(Domain::VSOCK, Type::STREAM, None).map(drop)]
            {
                assert_eq!(denied.unwrap_err().raw_os_error(), Some(super::ENOSYS));
            }
        });
        confined.join().unwrap();
    }
}
