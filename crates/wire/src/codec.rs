//! Protobuf codecs for gRPC with small buffers. They reject messages with far more fields than their type
//! allows before decoding them.

pub mod size;

use std::marker::PhantomData;

use bytes::Buf;
use prost::Message;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder};
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Code, Status};
use tonic_prost::{ProstCodec, ProstDecoder, ProstEncoder};

use crate::fields::{Counted, has_too_many};

/// Initial size of the buffers for the request and the response of a call, in bytes. They grow on demand.
const BUFFER: usize = 512;
/// The encoder passes its buffer on at this size in bytes, or at the end of the message.
const HANDED_ON: usize = 32 << 10;

/// Protobuf codec for services whose calls are mostly unary. tonic's default codec has buffers of 8 KiB per
/// call and direction, which don't fit into the CPU caches when hundreds of calls are pending.
pub struct PlainCodec<T, U>(PhantomData<(T, U)>);

/// Protobuf codec for services with streams.
pub struct StreamCodec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for PlainCodec<T, U> {
    fn default() -> Self {
        PlainCodec(PhantomData)
    }
}

impl<T, U> Default for StreamCodec<T, U> {
    fn default() -> Self {
        StreamCodec(PhantomData)
    }
}

impl<T: Message + 'static, U: Message + Default + Counted + 'static> Codec for PlainCodec<T, U> {
    type Encode = T;
    type Decode = U;
    type Encoder = ProstEncoder<T>;
    type Decoder = CountingDecoder<U>;

    fn encoder(&mut self) -> Self::Encoder {
        ProstCodec::<T, U>::raw_encoder(BufferSettings::new(BUFFER, HANDED_ON))
    }

    fn decoder(&mut self) -> Self::Decoder {
        CountingDecoder(ProstCodec::<T, U>::raw_decoder(BufferSettings::new(BUFFER, HANDED_ON)))
    }
}

impl<T: Message + 'static, U: Message + Default + Counted + 'static> Codec for StreamCodec<T, U> {
    type Encode = T;
    type Decode = U;
    type Encoder = ProstEncoder<T>;
    type Decoder = CountingDecoder<U>;

    fn encoder(&mut self) -> Self::Encoder {
        ProstCodec::<T, U>::raw_encoder(BufferSettings::default())
    }

    fn decoder(&mut self) -> Self::Decoder {
        CountingDecoder(ProstCodec::<T, U>::raw_decoder(BufferSettings::default()))
    }
}

/// Decodes a message, unless it has too many fields.
pub struct CountingDecoder<U>(ProstDecoder<U>);

impl<U: Message + Default + Counted> Decoder for CountingDecoder<U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, message: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        // The chunk contains the whole message.
        if has_too_many::<U>(message.chunk()) {
            return Err(too_many());
        }
        self.0.decode(message)
    }

    fn buffer_settings(&self) -> BufferSettings {
        self.0.buffer_settings()
    }
}

fn too_many() -> Status {
    let mut metadata = MetadataMap::new();
    metadata.insert("synod-code", MetadataValue::from_static("TOO_LARGE"));
    metadata.insert("synod-outcome", MetadataValue::from_static("not executed"));
    let message = "the message has more operations, calls or fields than any may have: send fewer at a time";
    Status::with_metadata(Code::InvalidArgument, message, metadata)
}
