//! A TCP proxy in front of the test's server, which breaks connections on request.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;

/// The fault for the next request. The client sees its connection end in each case.
#[derive(Debug, Clone, Copy)]
pub enum Cut {
    /// The server gets none of it.
    Request,
    /// The server gets all but its last bytes.
    End,
    /// The server gets it, but the answer is lost.
    Answer,
    /// The server gets it only after the client has connected again.
    Late,
}

#[derive(Default)]
pub struct Switches {
    pub cut: Mutex<Option<Cut>>,
    /// While set, connections are accepted, but nothing is forwarded.
    pub is_frozen: AtomicBool,
    connections: AtomicUsize,
}

pub struct Proxy {
    pub port: u16,
    pub switches: Arc<Switches>,
}

impl Proxy {
    pub fn start(server_port: u16) -> Proxy {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let proxy = Proxy { port: listener.local_addr().unwrap().port(), switches: Arc::default() };
        let switches = Arc::clone(&proxy.switches);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let (server, switches) =
                    (TcpStream::connect(("127.0.0.1", server_port)).unwrap(), Arc::clone(&switches));
                switches.connections.fetch_add(1, Ordering::SeqCst);
                thread::spawn(move || forward(client, server, &switches));
            }
        });
        proxy
    }
}

fn forward(mut client: TcpStream, mut server: TcpStream, switches: &Switches) {
    client.set_nodelay(true).unwrap();
    server.set_nodelay(true).unwrap();
    let (mut from, mut to) = (server.try_clone().unwrap(), client.try_clone().unwrap());
    thread::spawn(move || {
        let mut buffer = vec![0; 1 << 16];
        // Reads on after the client has gone, so that the server completes what it has got.
        while let Ok(count @ 1..) = from.read(&mut buffer) {
            let _gone = to.write_all(&buffer[..count]);
        }
        let _gone = to.shutdown(Shutdown::Both);
    });
    let mut buffer = vec![0; 1 << 16];
    while let Ok(mut count @ 1..) = client.read(&mut buffer) {
        if switches.is_frozen.load(Ordering::SeqCst) {
            continue;
        }
        let cut = switches.cut.lock().take();
        if let Some(cut) = cut {
            let connections = switches.connections.load(Ordering::SeqCst);
            let _gone = client.shutdown(Shutdown::Both);
            match cut {
                Cut::Request => count = 0,
                Cut::End => count -= 20,
                Cut::Answer => {}
                Cut::Late => {
                    while switches.connections.load(Ordering::SeqCst) == connections {
                        thread::sleep(Duration::from_millis(5));
                    }
                    // Long enough for a client that would not wait for its old transaction.
                    thread::sleep(Duration::from_millis(200));
                }
            }
        }
        if server.write_all(&buffer[..count]).is_err() {
            break;
        }
    }
    let _gone = server.shutdown(Shutdown::Write);
}
