//! Finds out which member opened a connection. All members are at 127.0.0.1 and their traffic is encrypted, so only the
//! kernel knows.

use std::{fs, io, net::SocketAddr};

use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketType, netlink, recv, send, socket};

/// The member among `pids` that has the socket from `local` to `remote`.
pub(crate) fn owner(pids: &[(usize, u32)], local: SocketAddr, remote: SocketAddr) -> io::Result<Option<usize>> {
    let Some(inode) = inode(local, remote)? else { return Ok(None) };
    let socket = format!("socket:[{inode}]");
    Ok(pids.iter().find(|(_, pid)| has_open(*pid, &socket)).map(|(member, _)| *member))
}

/// The inode of the socket between two addresses. Requests this socket only: after thousands of closed connections,
/// reading `/proc/net/tcp` takes longer than a member waits for a connection.
///
/// Source: `sock_diag(7)`, `struct inet_diag_req_v2` and `struct inet_diag_msg`.
fn inode(local: SocketAddr, remote: SocketAddr) -> io::Result<Option<u32>> {
    const REQUEST_BYTES: u32 = 72;
    const SOCK_DIAG_BY_FAMILY: u16 = 20;
    const NLM_F_REQUEST: u16 = 1;
    const AF_INET: u8 = 2;
    const IPPROTO_TCP: u8 = 6;
    /// Offsets in the response.
    const TYPE_AT: usize = 4;
    const INODE_AT: usize = 84;

    let (SocketAddr::V4(local), SocketAddr::V4(remote)) = (local, remote) else { return Ok(None) };
    let request = [
        &REQUEST_BYTES.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        &[0; 8],
        &[AF_INET, IPPROTO_TCP, 0, 0],
        // The mask of TCP states, which matches a socket in any state.
        &[0xff; 4],
        &local.port().to_be_bytes(),
        &remote.port().to_be_bytes(),
        &local.ip().octets(),
        &[0; 12],
        &remote.ip().octets(),
        &[0; 12],
        // The interface and the cookie, which match any socket.
        &[0; 4],
        &[0xff; 8],
    ]
    .concat();
    let kernel = socket(AddressFamily::NETLINK, SocketType::DGRAM, Some(netlink::SOCK_DIAG))?;
    send(&kernel, &request, SendFlags::empty())?;
    let mut response = [0; 512];
    recv(&kernel, &mut response[..], RecvFlags::empty())?;
    let is_found = response[TYPE_AT..TYPE_AT + 2] == SOCK_DIAG_BY_FAMILY.to_ne_bytes();
    let inode = response[INODE_AT..INODE_AT + 4].try_into().map(u32::from_ne_bytes);
    Ok(inode.ok().filter(|_| is_found))
}

fn has_open(pid: u32, file: &str) -> bool {
    let Ok(files) = fs::read_dir(format!("/proc/{pid}/fd")) else { return false };
    files.flatten().any(|entry| fs::read_link(entry.path()).is_ok_and(|target| target.as_os_str() == file))
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn the_owner_is_the_process_that_connected() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let connected = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (_accepted, from) = listener.accept().unwrap();
        let to = listener.local_addr().unwrap();
        let this_process = (7, std::process::id());
        let other = (8, u32::MAX);
        assert_eq!(owner(&[other, this_process], from, to).unwrap(), Some(7));
        assert_eq!(owner(&[other], from, to).unwrap(), None);
        drop(connected);
    }
}
