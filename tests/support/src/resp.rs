//! A client of Redis' protocol that returns answers as text: `OK`, `:1`, `"a"`, `nil`, `[a, b]`, `{a: b}`, a push `>[a]`, `!ERR …`.

use std::net::SocketAddr;

use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufStream};
use tokio::net::TcpStream;

use crate::wait::bounded;

/// One connection. A server that neither reads nor answers fails the test.
pub struct Resp<S = TcpStream> {
    stream: BufStream<S>,
}

impl Resp {
    pub async fn connect(address: SocketAddr) -> Self {
        Self::over(TcpStream::connect(address).await.expect("it listens"))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Resp<S> {
    pub fn over(stream: S) -> Self {
        Self { stream: BufStream::new(stream) }
    }

    /// Sends a command whose words have no spaces, and returns the answer.
    pub async fn ask(&mut self, command: &str) -> String {
        self.send(command).await;
        self.answer().await
    }

    pub async fn send(&mut self, command: &str) {
        let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        self.send_words(&words).await;
    }

    pub async fn send_words(&mut self, words: &[&[u8]]) {
        let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
        for word in words {
            bytes.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
            bytes.extend_from_slice(word);
            bytes.extend_from_slice(b"\r\n");
        }
        self.send_raw(&bytes).await;
    }

    pub async fn send_raw(&mut self, bytes: &[u8]) {
        // If the server has closed the connection, the next read shows it.
        let _ = bounded("the server reads", self.stream.write_all(bytes)).await;
        let _ = bounded("the server reads", self.stream.flush()).await;
    }

    /// The next answer; `closed` if there is none.
    pub async fn answer(&mut self) -> String {
        let mut line = Vec::new();
        let read = bounded("the server answers", self.stream.read_until(b'\n', &mut line)).await;
        let line = String::from_utf8_lossy(&line).trim_end().to_owned();
        if read.is_err() || line.is_empty() {
            return "closed".to_owned();
        }
        let (kind, rest) = line.split_at(1);
        let count = || rest.parse::<i64>().expect("a length");
        match kind {
            "+" => rest.to_owned(),
            "-" => format!("!{rest}"),
            ":" => line,
            "_" => "nil".to_owned(),
            "$" | "*" if count() < 0 => "nil".to_owned(),
            "$" => {
                let mut text = vec![0; count() as usize + 2];
                bounded("the answer ends", self.stream.read_exact(&mut text)).await.expect("a string");
                format!("{:?}", String::from_utf8_lossy(&text[..text.len() - 2]))
            }
            "*" | "~" => format!("[{}]", self.answers(count()).await.join(", ")),
            ">" => format!(">[{}]", self.answers(count()).await.join(", ")),
            "%" => {
                let all = self.answers(2 * count()).await;
                let pairs: Vec<String> = all.chunks(2).map(|pair| pair.join(": ")).collect();
                format!("{{{}}}", pairs.join(", "))
            }
            _ => panic!("{line} is no answer"),
        }
    }

    async fn answers(&mut self, count: i64) -> Vec<String> {
        let mut all = Vec::new();
        for _ in 0..count {
            all.push(Box::pin(self.answer()).await);
        }
        all
    }
}
