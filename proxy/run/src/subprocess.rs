//! The processes that this crate starts: helpers of the same binary, and `nft`.

/// The first argument of a helper process.
pub const HELPER_COMMAND: &str = "internal";
/// The PATH for `nft`. A user's own PATH may lack the `sbin` directories.
pub(crate) const SYSTEM_PATH: &str = "/usr/local/sbin:/usr/sbin:/sbin:/usr/local/bin:/usr/bin:/bin";

/// The command of a helper process. It is of the running binary, also after an upgrade has replaced the file.
pub(crate) fn helper(name: &str) -> tokio::process::Command {
    let mut command = tokio::process::Command::new("/proc/self/exe");
    command.arg0("meshstore").args([HELPER_COMMAND, name]);
    command
}
