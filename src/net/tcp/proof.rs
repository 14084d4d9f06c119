//! The handshake before the first frame, if there are secrets: [`jumpgate_types::codec::handshake`] over a socket.

use std::io;
use std::sync::Arc;

use jumpgate_types::base::Slot;
use jumpgate_types::codec::handshake::{self, Dialer, HELLO_BYTES, Listener, Session};
use jumpgate_types::codec::{CodecError, Keyring, NameHash};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;

use crate::net::stream::End;

/// The valid secrets, with notifications of changes.
pub type Secrets = watch::Receiver<Arc<Keyring>>;

/// The dialer's side, from slot `me` to the listener in slot `dialed`. Returns `None` without a secret.
pub(super) async fn dial(
    stream: &mut TcpStream,
    secrets: &Secrets,
    name: NameHash,
    me: Slot,
    dialed: Slot,
) -> Result<Option<Session>, End> {
    let Some(dialer) = Dialer::new(&current(secrets), name, me, dialed, rand::random()) else { return Ok(None) };
    stream.write_all(dialer.hello()).await.map_err(End::Broken)?;
    let mut answer = [0; handshake::ANSWER_BYTES];
    stream.read_exact(&mut answer).await.map_err(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset => End::Closed,
        _ => End::Broken(error),
    })?;
    let (proof, session) = dialer.handle_answer(&answer).map_err(End::Refused)?;
    stream.write_all(&proof).await.map_err(End::Broken)?;
    Ok(Some(session))
}

/// The listener's side, in slot `me`. It allocates nothing, and doesn't answer a peer without a secret.
pub(super) async fn listen(
    stream: &mut TcpStream,
    keyring: &Keyring,
    name: NameHash,
    me: Slot,
) -> Result<Session, End> {
    let hello = read_hello(stream).await?;
    let heard = Listener::handle_hello(keyring, name, me, rand::random(), &hello);
    let (listener, answer) = heard.map_err(End::Refused)?;
    stream.write_all(&answer).await.map_err(End::Broken)?;
    let mut proof = [0; handshake::PROOF_BYTES];
    stream.read_exact(&mut proof).await.map_err(End::Broken)?;
    listener.handle_proof(&proof).map_err(End::Refused)
}

/// Reads the dialer's hello. Other data is refused as soon as its first bytes have arrived.
async fn read_hello(stream: &mut (impl AsyncRead + Unpin)) -> Result<[u8; HELLO_BYTES], End> {
    let mut hello = [0; HELLO_BYTES];
    let mut filled = 0;
    while filled < HELLO_BYTES {
        match stream.read(&mut hello[filled..]).await {
            Ok(0) => return Err(if filled == 0 { End::Closed } else { End::CutOff }),
            Ok(bytes) => filled += bytes,
            Err(error) => return Err(End::Broken(error)),
        }
        if handshake::is_handshake(&hello[..filled]) == Some(false) {
            return Err(End::Refused(CodecError::Unauthenticated));
        }
    }
    Ok(hello)
}

/// The valid secrets.
pub(super) fn current(secrets: &Secrets) -> Arc<Keyring> {
    Arc::clone(&secrets.borrow())
}

/// Waits until `is_over` is true for the valid secrets.
pub(super) async fn until(mut secrets: Secrets, mut is_over: impl FnMut(&Keyring) -> bool) {
    if secrets.wait_for(|keyring| is_over(keyring)).await.is_err() {
        // The sender is gone, so no change can follow.
        std::future::pending::<()>().await;
    }
}
