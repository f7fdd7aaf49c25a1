//! The Reed-Solomon code for cold data. Parity chunk j of a stripe is the bytewise sum of (2^j)^i · data
//! chunk i in GF(2⁸) modulo x⁸+x⁴+x³+x²+1. With up to three parity chunks, any k shards can reconstruct each
//! of the others. Design: `docs/internals/erasure-coding.md`.

use alloc::vec::Vec;
use core::fmt;
use serde::{Deserialize, Serialize};

use crate::id::ChunkId;
use crate::message::SealedChunk;

/// The number of output bytes computed at a time, small enough to stay in the L1 cache.
pub const STRIDE: usize = 8 * 1024;

/// The magic bytes at the start of a parity chunk's trailer.
const MAGIC: &[u8; 8] = b"CAIRNSUM";
const TRAILER_VERSION: u8 = 1;

/// The number of data and parity shards in a stripe. Shards are numbered from 0, data shards first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Code {
    /// The number of data shards (k).
    pub data: u8,
    /// The number of parity shards (m), which is the number of shards that may be lost.
    pub parity: u8,
}

impl Code {
    /// The widest supported code.
    pub const MOST: Code = Code { data: 6, parity: 3 };

    /// Returns whether stripes may use this code. With fewer data shards than parity shards, parity
    /// verification could not use all of the parity.
    pub fn is_valid(&self) -> bool {
        (2..=Code::MOST.parity).contains(&self.parity) && (self.parity..=Code::MOST.data).contains(&self.data)
    }

    /// Returns the total number of shards, k + m.
    pub fn width(self) -> usize {
        usize::from(self.data) + usize::from(self.parity)
    }

    /// Returns the generator matrix coefficient of data shard `data` in shard `shard`.
    fn coefficient(self, shard: usize, data: usize) -> u8 {
        match shard.checked_sub(self.data.into()) {
            Some(parity) => (0..parity * data).fold(1, |power, _| times(power, 2)),
            None => u8::from(shard == data),
        }
    }

    /// Returns the coefficients that combine the shards `from` into shard `wanted`, or `None` unless `from`
    /// names k distinct shards.
    pub fn factors(self, wanted: usize, from: &[usize]) -> Option<Vec<u8>> {
        let k = usize::from(self.data);
        if from.len() != k {
            return None;
        }
        // One equation per data shard, solved by Gauss-Jordan elimination.
        let equation =
            |data| from.iter().chain([&wanted]).map(|shard| self.coefficient(*shard, data)).collect();
        let mut rows: Vec<Vec<u8>> = (0..k).map(equation).collect();
        for column in 0..k {
            let pivot = (column..k).find(|row| rows[*row][column] != 0)?;
            rows.swap(column, pivot);
            let inverse = inverse(rows[column][column]);
            let unit: Vec<u8> = rows[column].iter().map(|value| times(*value, inverse)).collect();
            for row in &mut rows {
                let factor = row[column];
                row.iter_mut().zip(&unit).for_each(|(value, unit)| *value ^= times(*unit, factor));
            }
            rows[column] = unit;
        }
        Some(rows.iter().map(|row| row[k]).collect())
    }

    /// Builds the trailer that follows the parity bytes in parity chunk number `parity` of a stripe. It
    /// contains everything needed to use the chunk without a master
    /// (`docs/internals/on-disk-format.md#parity-chunks`).
    pub fn trailer(self, stripe: ChunkId, parity: u8, data: &[SealedChunk]) -> Vec<u8> {
        let mut bytes = Vec::from(*MAGIC);
        bytes.extend([TRAILER_VERSION, self.data, self.parity, parity]);
        bytes.extend(stripe.0.to_le_bytes());
        for SealedChunk { chunk, version, length, crc } in data {
            bytes.extend(chunk.0.to_le_bytes());
            bytes.extend(version.0.to_le_bytes());
            bytes.extend(length.to_le_bytes());
            bytes.extend(crc.to_le_bytes());
        }
        bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
        bytes.extend((bytes.len() as u32 + 4).to_le_bytes());
        bytes
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}+{}", self.data, self.parity)
    }
}

/// Multiplies two elements of GF(2⁸).
pub const fn times(mut a: u8, mut b: u8) -> u8 {
    let mut product = 0;
    while b != 0 {
        product ^= a * (b & 1);
        a = (a << 1) ^ ((a >> 7) * 0x1d);
        b >>= 1;
    }
    product
}

/// Returns the multiplicative inverse, a^254, since a^255 is 1.
fn inverse(a: u8) -> u8 {
    (0..7).fold((1, a), |(product, power), _| (times(product, times(power, power)), times(power, power))).0
}

/// The GF(2⁸) multiply-accumulate routine. A runtime may supply a faster one; all produce the same bytes.
#[derive(Clone, Copy, Debug)]
pub struct GfKernel {
    /// Multiplies each of `bytes` by `factor` and adds it to the corresponding byte of `sum`.
    pub add: fn(sum: &mut [u8], bytes: &[u8], factor: u8),
}

impl GfKernel {
    /// The portable implementation.
    pub const PLAIN: GfKernel = GfKernel { add: add_portable };

    /// Returns the linear combination of the first `length` bytes of the terms. Shorter terms are padded with
    /// zeros.
    pub fn sum(self, terms: &[(u8, &[u8])], length: usize) -> Vec<u8> {
        let mut sum = Vec::with_capacity(length);
        for from in (0..length).step_by(STRIDE) {
            sum.resize(length.min(from + STRIDE), 0);
            for (factor, bytes) in terms.iter().filter(|(factor, bytes)| *factor != 0 && bytes.len() > from) {
                let end = sum.len().min(bytes.len());
                (self.add)(&mut sum[from..end], &bytes[from..end], *factor);
            }
        }
        sum
    }
}

fn add_portable(sum: &mut [u8], bytes: &[u8], factor: u8) {
    if factor == 1 {
        return sum.iter_mut().zip(bytes).for_each(|(sum, byte)| *sum ^= byte);
    }
    let mut products = [0; 256];
    for byte in 1..256_usize {
        let lowest = byte.isolate_lowest_one();
        products[byte] = if byte == lowest {
            times(factor, byte as u8)
        } else {
            products[lowest] ^ products[byte ^ lowest]
        };
    }
    sum.iter_mut().zip(bytes).for_each(|(sum, byte)| *sum ^= products[usize::from(*byte)]);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::ChunkVersion;
    use crate::rng::Rng;

    fn codes() -> impl Iterator<Item = Code> {
        (0..=8).flat_map(|data| (0..=4).map(move |parity| Code { data, parity })).filter(Code::is_valid)
    }

    fn reconstruct(code: Code, shards: &[Vec<u8>], wanted: usize, from: &[usize], length: usize) -> Vec<u8> {
        let factors = code.factors(wanted, from).expect("factors");
        let terms: Vec<(u8, &[u8])> = factors.into_iter().zip(from.iter().map(|i| &shards[*i][..])).collect();
        GfKernel::PLAIN.sum(&terms, length)
    }

    #[test]
    fn any_k_shards_reconstruct_each_other_shard() {
        let mut rng = Rng::new(1);
        for code in codes() {
            let k = usize::from(code.data);
            let mut shards: Vec<Vec<u8>> =
                (0..k).map(|i| (0..40 - i).map(|_| rng.u64() as u8).collect()).collect();
            for parity in k..code.width() {
                shards.push(reconstruct(code, &shards, parity, &Vec::from_iter(0..k), 40));
            }
            for source_mask in (0_u32..1 << code.width()).filter(|set| set.count_ones() as usize == k) {
                let (from, lost): (Vec<usize>, Vec<usize>) =
                    (0..code.width()).partition(|i| source_mask >> i & 1 == 1);
                for wanted in lost {
                    let length = shards[wanted].len();
                    assert_eq!(
                        reconstruct(code, &shards, wanted, &from, length),
                        shards[wanted],
                        "{code} {from:?}"
                    );
                    let factors = code.factors(wanted, &from).unwrap();
                    assert!(!factors.contains(&0), "parity verification would ignore one of its sources");
                }
            }
            assert_eq!(code.factors(0, &alloc::vec![1; k]), None, "a shard is given twice");
        }
    }

    #[test]
    fn linear_combination_is_correct_across_stride_boundaries() {
        let mut rng = Rng::new(2);
        let [long, short] =
            [3 * STRIDE + 5, STRIDE + 1].map(|n| Vec::from_iter((0..n).map(|_| rng.u64() as u8)));
        let sum = GfKernel::PLAIN.sum(&[(1, &short), (0x8e, &long), (0, &long)], 3 * STRIDE + 9);
        let at = |bytes: &[u8], i: usize| bytes.get(i).copied().unwrap_or(0);
        assert!(sum.len() == 3 * STRIDE + 9);
        assert!(sum.iter().enumerate().all(|(i, byte)| *byte == at(&short, i) ^ times(at(&long, i), 0x8e)));
    }

    #[test]
    fn parity_and_its_trailer_are_the_documented_bytes() {
        let code = Code { data: 3, parity: 3 };
        let data = [[1, 0x80], [1, 0x80], [1, 0x80]].map(Vec::from);
        let parity = [3, 4, 5].map(|j| reconstruct(code, &data, j, &[0, 1, 2], 2));
        assert_eq!(parity, [[1, 0x80], [7, 0xa7], [21, 0x52]].map(Vec::from));
        let chunk = |id| SealedChunk { chunk: ChunkId(id), version: ChunkVersion(2), length: 5, crc: 0xaabb };
        let trailer = Code { data: 2, parity: 2 }.trailer(ChunkId(9), 1, &[chunk(3), chunk(4)]);
        assert_eq!(trailer[..20], *b"CAIRNSUM\x01\x02\x02\x01\x09\0\0\0\0\0\0\0");
        assert_eq!(trailer[20..44], *b"\x03\0\0\0\0\0\0\0\x02\0\0\0\x05\0\0\0\0\0\0\0\xbb\xaa\0\0");
        assert_eq!(trailer[68..72], crc32fast::hash(&trailer[..68]).to_le_bytes());
        assert_eq!(trailer[72..], 76_u32.to_le_bytes());
    }
}
