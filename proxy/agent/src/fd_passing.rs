//! Passes file descriptors between two of our processes over a Unix socket (`SCM_RIGHTS`).

use std::{
    io::{self, IoSlice, IoSliceMut},
    mem::MaybeUninit,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
};

use rustix::{
    io::{ioctl_fionbio, retry_on_intr},
    net::{
        AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
        SendFlags, SocketFlags, SocketType, recvmsg, sendmsg, socketpair,
    },
};
use tokio::{io::Interest, net::UnixDatagram};

use crate::hot_restart::NamedFds;

/// Maximum number of file descriptors in a message. Linux allows 253.
const FDS_MAX: usize = 128;
/// Bytes of a message; longer ones are truncated.
const MESSAGE_BYTES_MAX: usize = 64 << 10;
/// The message after the last of [`NamedFds`].
const END: &str = "end";

/// Two connected, blocking sockets that keep the boundaries of messages.
pub fn pair() -> io::Result<(OwnedFd, OwnedFd)> {
    Ok(socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?)
}

/// Makes a socket of a pair asynchronous. Tokio has no type for `SOCK_SEQPACKET`, whose messages are read as datagrams
/// are.
pub fn into_async(socket: OwnedFd) -> io::Result<UnixDatagram> {
    ioctl_fionbio(&socket, true)?;
    UnixDatagram::from_std(socket.into())
}

/// Sends file descriptors with their names.
pub async fn send_named(socket: &UnixDatagram, all: &NamedFds) -> io::Result<()> {
    for (name, files) in all {
        for chunk in files.chunks(FDS_MAX) {
            let chunk: Vec<_> = chunk.iter().map(AsFd::as_fd).collect();
            socket.async_io(Interest::WRITABLE, || send(socket, name, &chunk)).await?;
        }
    }
    socket.async_io(Interest::WRITABLE, || send(socket, END, &[])).await
}

/// Receives what [`send_named`] has sent.
pub async fn receive_named(socket: &UnixDatagram) -> io::Result<NamedFds> {
    let mut all = NamedFds::new();
    loop {
        match receive(socket).await? {
            (name, _) if name.is_empty() => return Err(io::ErrorKind::UnexpectedEof.into()),
            (name, _) if name == END => return Ok(all),
            (name, files) => all.entry(name).or_default().extend(files),
        }
    }
}

/// Sends a non-empty message and file descriptors.
pub fn send(socket: impl AsFd, payload: &str, fds: &[BorrowedFd<'_>]) -> io::Result<()> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(FDS_MAX))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if !fds.is_empty() && !control.push(SendAncillaryMessage::ScmRights(fds)) {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    let payload = [IoSlice::new(&payload.as_bytes()[..payload.len().min(MESSAGE_BYTES_MAX)])];
    sendmsg(socket, &payload, &mut control, SendFlags::NOSIGNAL)?;
    Ok(())
}

/// Receives a message and file descriptors. The message is empty when the other process has exited.
pub async fn receive(socket: &UnixDatagram) -> io::Result<(String, Vec<OwnedFd>)> {
    loop {
        match socket.async_io(Interest::READABLE, || try_receive(socket)).await {
            // The other process has exited with unread messages. The kernel reports that once, before its last
            // messages.
            Err(error) if error.kind() == io::ErrorKind::ConnectionReset => {}
            received => return received,
        }
    }
}

/// The socket that a parent process has passed as standard input.
pub fn parent_socket() -> io::Result<UnixDatagram> {
    into_async(io::stdin().as_fd().try_clone_to_owned()?)
}

/// As [`receive`], with one system call. It blocks only if the socket does.
pub fn try_receive(socket: impl AsFd) -> io::Result<(String, Vec<OwnedFd>)> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(FDS_MAX))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let mut payload = vec![0; MESSAGE_BYTES_MAX];
    let received = retry_on_intr(|| {
        recvmsg(socket.as_fd(), &mut [IoSliceMut::new(&mut payload)], &mut control, RecvFlags::CMSG_CLOEXEC)
    })?;
    payload.truncate(received.bytes);
    let fds = control.drain().filter_map(|message| match message {
        RecvAncillaryMessage::ScmRights(fds) => Some(fds),
        _ => None,
    });
    Ok((String::from_utf8_lossy(&payload).into_owned(), fds.flatten().collect()))
}
