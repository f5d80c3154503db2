//! One direction of a call. Frames travel from one machine to another in order, each after the delay of its
//! link. If the link has a bandwidth, its pipes take turns, and a long frame arrives in parts.
//!
//! The number of bytes in transit is limited, like the window of a connection. When the limit is reached, the
//! sender waits. A pipe breaks when its link is cut or when one of its machines dies. Frames that a machine
//! sent before it died may still arrive.

use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use http_body::Frame;
use parking_lot::Mutex;
use tokio::time::{Instant, Sleep};
use tonic::codegen::{StdError, http};

use crate::links::{Endpoint, Links};

/// Maximum number of bytes in transit before the sender must wait.
const WINDOW_BYTES: usize = 1 << 20;

/// An item in transit.
pub(crate) enum Item {
    /// The start of a request. Its body follows.
    Request,
    /// The head of a response.
    Head(Box<http::response::Parts>),
    Frame(Frame<Bytes>),
}

impl Item {
    fn bytes(&self) -> usize {
        match self {
            Item::Request | Item::Head(_) => 0,
            Item::Frame(frame) => frame.data_ref().map_or(0, Bytes::len),
        }
    }

    /// Shortens the item to `bytes`, and returns the rest if there is one.
    fn split_off(&mut self, bytes: usize) -> Option<Item> {
        let Item::Frame(frame) = self else { return None };
        let data = frame.data_mut().filter(|data| data.len() > bytes)?;
        Some(Item::Frame(Frame::data(data.split_off(bytes))))
    }
}

/// A pipe between two machines.
pub(crate) struct Pipe {
    number: u64,
    pub(crate) from: Endpoint,
    pub(crate) to: Endpoint,
    all: Arc<Pipes>,
    state: Mutex<State>,
}

struct State {
    on_the_way: VecDeque<(Instant, Item)>,
    bytes: usize,
    /// Arrival time of the last item. Later items never arrive earlier.
    last: Instant,
    /// The sender has finished.
    ended: bool,
    /// The reader was dropped.
    unread: bool,
    broken: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

/// The pipes that have a reader.
pub(crate) struct Pipes {
    links: Arc<Links>,
    next_number: AtomicU64,
    open: Mutex<BTreeMap<u64, Weak<Pipe>>>,
}

impl Pipes {
    pub(crate) fn new(links: Arc<Links>) -> Arc<Pipes> {
        Arc::new(Pipes { links, next_number: AtomicU64::new(0), open: Mutex::default() })
    }

    pub(crate) fn open(self: &Arc<Self>, from: Endpoint, to: Endpoint) -> Arc<Pipe> {
        let state = State {
            on_the_way: VecDeque::new(),
            bytes: 0,
            last: Instant::now(),
            ended: false,
            unread: false,
            broken: false,
            reader: None,
            writer: None,
        };
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        let pipe = Arc::new(Pipe { number, from, to, all: self.clone(), state: Mutex::new(state) });
        self.open.lock().insert(number, Arc::downgrade(&pipe));
        pipe
    }

    /// The open pipes for which `fits` returns true, in the order in which they were opened.
    pub(crate) fn matching(&self, fits: impl Fn(&Pipe) -> bool) -> Vec<Arc<Pipe>> {
        let open = self.open.lock().values().filter_map(Weak::upgrade).collect::<Vec<_>>();
        open.into_iter().filter(|pipe| fits(pipe)).collect()
    }
}

impl Pipe {
    /// Ready when more may be sent. Returns false if the reader is gone.
    pub(crate) fn poll_room(&self, context: &mut Context<'_>) -> Poll<bool> {
        let mut state = self.state.lock();
        if state.unread || state.broken {
            return Poll::Ready(false);
        }
        if state.bytes < WINDOW_BYTES {
            return Poll::Ready(true);
        }
        state.writer = Some(context.waker().clone());
        Poll::Pending
    }

    /// Ready when the reader is gone.
    pub(crate) fn poll_unread(&self, context: &mut Context<'_>) -> Poll<()> {
        let mut state = self.state.lock();
        if state.unread || state.broken {
            return Poll::Ready(());
        }
        state.writer = Some(context.waker().clone());
        Poll::Pending
    }

    pub(crate) fn send(&self, item: Item) {
        let delay = self.all.links.delay(self.from.machine, self.to.machine);
        self.all.links.count_frame(item.bytes());
        let mut state = self.state.lock();
        if state.unread || state.broken || state.ended {
            return;
        }
        let arrives = (Instant::now() + delay).max(state.last);
        state.last = arrives;
        state.bytes += item.bytes();
        state.on_the_way.push_back((arrives, item));
        let reader = state.reader.take();
        drop(state);
        wake(reader);
    }

    /// Marks the end of the data.
    pub(crate) fn end(&self) {
        let mut state = self.state.lock();
        state.ended = true;
        let reader = state.reader.take();
        drop(state);
        wake(reader);
    }

    /// Breaks the pipe, because one of its machines died or its link was cut. `arriving` gets the number of
    /// items in transit and returns how many of them still arrive.
    pub(crate) fn sever(&self, arriving: impl FnOnce(usize) -> usize) {
        let mut state = self.state.lock();
        if state.broken {
            return;
        }
        state.broken = true;
        let before = state.on_the_way.len();
        state.on_the_way.truncate(arriving(before));
        let lost = (before - state.on_the_way.len()) as u64;
        let reader = state.reader.take();
        let writer = state.writer.take();
        drop(state);
        self.all.links.count(|traffic| traffic.lost += lost);
        wake(reader);
        wake(writer);
    }

    /// Wakes the reader after its link was unblocked.
    pub(crate) fn wake_reader(&self) {
        let reader = self.state.lock().reader.take();
        wake(reader);
    }
}

fn wake(waker: Option<Waker>) {
    if let Some(waker) = waker {
        waker.wake();
    }
}

/// The reading end of a pipe.
pub(crate) struct Reader {
    pipe: Arc<Pipe>,
    /// For a response, the pipe of its request. It breaks when this reader is dropped, like a stream that is
    /// reset.
    request: Option<Arc<Pipe>>,
    timer: Option<Pin<Box<Sleep>>>,
    /// Number of unread bytes of this pipe's last turn on the link.
    turn_bytes: usize,
    /// The time at which these bytes have passed the link.
    turn_end: Instant,
}

impl Reader {
    pub(crate) fn new(pipe: Arc<Pipe>, request: Option<Arc<Pipe>>) -> Reader {
        Reader { pipe, request, timer: None, turn_bytes: 0, turn_end: Instant::now() }
    }

    /// The next item, or `None` at the end.
    pub(crate) fn poll_item(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Item, StdError>>> {
        let links = &self.pipe.all.links;
        let from = self.pipe.from.machine;
        let to = self.pipe.to.machine;
        let is_clogged = links.is_clogged(from, to);
        let mut state = self.pipe.state.lock();
        state.reader = Some(context.waker().clone());
        let (due, bytes) = match state.on_the_way.front() {
            _ if is_clogged => return Poll::Pending,
            Some((due, item)) => (*due, item.bytes()),
            None if state.ended => return Poll::Ready(None),
            None if state.broken => return Poll::Ready(Some(Err("the connection is gone".into()))),
            None => return Poll::Pending,
        };
        ready!(poll_until(&mut self.timer, due, context));
        if self.turn_bytes == 0 && bytes > 0 {
            let now = Instant::now();
            let waiting = state.on_the_way.iter().take_while(|(due, _)| *due <= now);
            let bytes = waiting.map(|(_, item)| item.bytes()).sum();
            (self.turn_bytes, self.turn_end) = links.reserve_turn(from, to, bytes);
        }
        ready!(poll_until(&mut self.timer, self.turn_end, context));
        let Some((_, mut item)) = state.on_the_way.pop_front() else { return Poll::Pending };
        match item.split_off(self.turn_bytes) {
            Some(rest) => state.on_the_way.push_front((due, rest)),
            None => links.count(|traffic| traffic.arrived += 1),
        }
        self.turn_bytes -= item.bytes();
        state.bytes -= item.bytes();
        let writer = state.writer.take();
        drop(state);
        links.count_arrival(from, to, item.bytes());
        wake(writer);
        Poll::Ready(Some(Ok(item)))
    }
}

fn poll_until(timer: &mut Option<Pin<Box<Sleep>>>, due: Instant, context: &mut Context<'_>) -> Poll<()> {
    if due <= Instant::now() {
        return Poll::Ready(());
    }
    let timer = timer.get_or_insert_with(|| Box::pin(tokio::time::sleep_until(due)));
    if timer.deadline() != due {
        timer.as_mut().reset(due);
    }
    timer.as_mut().poll(context)
}

impl Drop for Reader {
    fn drop(&mut self) {
        let mut state = self.pipe.state.lock();
        state.unread = true;
        state.on_the_way.clear();
        let writer = state.writer.take();
        drop(state);
        wake(writer);
        self.pipe.all.open.lock().remove(&self.pipe.number);
        if let Some(request) = &self.request {
            request.sever(|count| count);
        }
    }
}

impl http_body::Body for Reader {
    type Data = Bytes;
    type Error = StdError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, StdError>>> {
        self.poll_item(context).map(|next| {
            next.map(|item| match item? {
                Item::Frame(frame) => Ok(frame),
                Item::Request | Item::Head(_) => Err("a second head".into()),
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::time::Duration;

    use super::*;
    use crate::net::Net;

    const MS: Duration = Duration::from_millis(1);

    fn pipe(seed: u64) -> (Arc<Net>, Arc<Pipe>, Reader) {
        let net = Net::new(seed, (Duration::ZERO, 20 * MS));
        let at = |machine| Endpoint { machine, life: None };
        let pipe = net.pipes.open(at(1), at(2));
        let reader = Reader::new(pipe.clone(), None);
        (net, pipe, reader)
    }

    fn frame(byte: u8, length: usize) -> Item {
        Item::Frame(Frame::data(vec![byte; length].into()))
    }

    /// The first byte of the next frame, or `None` at the end.
    async fn next(reader: &mut Reader) -> Result<Option<u8>, String> {
        match poll_fn(|context| reader.poll_item(context)).await {
            Some(Ok(Item::Frame(frame))) => Ok(frame.into_data().ok().map(|data| data[0])),
            Some(Ok(Item::Request | Item::Head(_))) => Err("no frame".to_string()),
            Some(Err(error)) => Err(error.to_string()),
            None => Ok(None),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn frames_arrive_in_order_after_a_delay() {
        let (_, pipe, mut reader) = pipe(1);
        for byte in 0..50 {
            pipe.send(frame(byte, 1));
        }
        pipe.end();
        let began = Instant::now();
        for byte in 0..50 {
            assert_eq!(next(&mut reader).await, Ok(Some(byte)));
        }
        assert_eq!(next(&mut reader).await, Ok(None));
        assert!(began.elapsed() > 15 * MS, "{:?}", began.elapsed());
        assert!(began.elapsed() <= 21 * MS, "{:?}", began.elapsed());
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_pipe_blocks_until_it_is_read_or_closed() {
        let (_, pipe, mut reader) = pipe(1);
        let room = async |pipe: &Pipe| poll_fn(|context| pipe.poll_room(context)).await;
        assert!(room(&pipe).await);
        pipe.send(frame(1, WINDOW_BYTES));
        assert!(tokio::time::timeout(1_000 * MS, room(&pipe)).await.is_err());
        let (has_room, read) = tokio::join!(room(&pipe), next(&mut reader));
        assert!(has_room);
        assert_eq!(read, Ok(Some(1)));
        pipe.send(frame(2, WINDOW_BYTES));
        let (has_room, ()) = tokio::join!(room(&pipe), async { drop(reader) });
        assert!(!has_room);
    }

    #[tokio::test(start_paused = true)]
    async fn pipes_share_the_bandwidth_of_their_link() {
        let (net, long, long_reader) = pipe(1);
        net.links.set_bandwidth(1, 2, Some(1_000_000));
        let short = net.pipes.open(long.from.clone(), long.to.clone());
        let began = Instant::now();
        let transfer = async |pipe: &Pipe, mut reader, frames, length| {
            for _ in 0..frames {
                pipe.send(frame(1, length));
            }
            pipe.end();
            while next(&mut reader).await.unwrap().is_some() {}
            began.elapsed().as_millis() / 100
        };
        let tenths = tokio::join!(
            transfer(&long, long_reader, 1, 2_000_000),
            transfer(&short, Reader::new(short.clone(), None), 1_000, 100)
        );
        assert_eq!(tenths, (21, 2));
        assert_eq!([1, 2].map(|machine| net.links.bytes_received(machine)), [0, 2_100_000]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_clog_holds_back_and_a_cut_breaks() {
        let (net, pipe, mut reader) = pipe(1);
        pipe.send(frame(1, 1));
        net.clog(1, 2, true);
        assert!(tokio::time::timeout(1_000 * MS, next(&mut reader)).await.is_err());
        let (found, ()) = tokio::join!(next(&mut reader), async { net.clog(1, 2, false) });
        assert_eq!(found, Ok(Some(1)));
        pipe.send(frame(2, 1));
        net.cut(2, 1, true);
        pipe.send(frame(3, 1));
        assert!(next(&mut reader).await.unwrap_err().contains("gone"));
    }

    #[tokio::test(start_paused = true)]
    async fn only_frames_sent_before_a_crash_may_arrive() {
        let mut arrived = std::collections::BTreeSet::new();
        for seed in 0..40 {
            let (net, pipe, mut reader) = pipe(seed);
            for byte in 0..3 {
                pipe.send(frame(byte, 1));
            }
            net.died(1);
            pipe.send(frame(9, 1));
            let mut count = 0;
            while let Ok(found) = next(&mut reader).await {
                assert_eq!(found, Some(count));
                count += 1;
            }
            arrived.insert(count);
        }
        assert_eq!(arrived, (0..=3).collect());
        let (net, pipe, mut reader) = pipe(1);
        pipe.send(frame(1, 1));
        net.died(2);
        assert!(next(&mut reader).await.is_err(), "who is dead reads nothing");
    }
}
