//! Sums of chunks with vector instructions, where the processor has them. Finding that out takes `std` and using them `unsafe`, so it is not in `core`.

use cairn_core::code::Adder;

/// What daemons and clients add with.
pub fn quickest() -> Adder {
    // Unoptimised, as this crate is in the profile `dev`, each instruction is a call of a function.
    vector().filter(|_| !cfg!(debug_assertions)).unwrap_or(Adder::PLAIN)
}

/// The way with vector instructions, if this processor has one.
pub fn vector() -> Option<Adder> {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        // SAFETY: the processor has AVX2.
        return Some(Adder { add: |sum, bytes, factor| unsafe { avx2::add(sum, bytes, factor) } });
    }
    None
}

#[cfg(target_arch = "x86_64")]
mod avx2 {
    use std::arch::x86_64::{
        __m256i, _MM_HINT_T1, _mm_prefetch, _mm256_and_si256, _mm256_loadu_si256, _mm256_set1_epi8,
        _mm256_shuffle_epi8, _mm256_srli_epi16, _mm256_storeu_si256, _mm256_xor_si256,
    };

    use cairn_core::code::{STRIDE, times};

    /// Bytes of a register.
    const WIDE: usize = 32;

    /// For each factor its products with the lower half of a byte, and with the upper one. A shuffle looks up each half of a register in its own half
    /// of the table, so the 16 products stand twice.
    static PRODUCTS: [[[u8; WIDE]; 2]; 256] = {
        let mut products = [[[0; WIDE]; 2]; 256];
        let mut i = 0;
        while i < 256 * WIDE {
            let (factor, at, half) = (i / WIDE, i % WIDE, (i % 16) as u8);
            products[factor][0][at] = times(factor as u8, half);
            products[factor][1][at] = times(factor as u8, half << 4);
            i += 1;
        }
        products
    };

    #[target_feature(enable = "avx2")]
    fn load(bytes: &[u8; WIDE]) -> __m256i {
        // SAFETY: these are 32 bytes, and any alignment will do.
        unsafe { _mm256_loadu_si256(bytes.as_ptr().cast()) }
    }

    #[target_feature(enable = "avx2")]
    pub(super) fn add(sum: &mut [u8], bytes: &[u8], factor: u8) {
        let length = sum.len().min(bytes.len());
        let ((sums, last_sums), (wide, last)) = (sum[..length].as_chunks_mut(), bytes[..length].as_chunks());
        let [lower, upper] = &PRODUCTS[usize::from(factor)];
        let (lower, upper, half) = (load(lower), load(upper), _mm256_set1_epi8(0x0f));
        for (sum, bytes) in sums.iter_mut().zip(wide) {
            // `Adder::sum` takes a stride of each term in turn, which the processor does not foresee: fetching the next one doubles the speed.
            // It is a hint, for which any address will do.
            _mm_prefetch::<_MM_HINT_T1>(bytes.as_ptr().wrapping_add(STRIDE).cast());
            let bytes = load(bytes);
            let low = _mm256_shuffle_epi8(lower, _mm256_and_si256(bytes, half));
            let high = _mm256_shuffle_epi8(upper, _mm256_and_si256(_mm256_srli_epi16::<4>(bytes), half));
            let added = _mm256_xor_si256(load(sum), _mm256_xor_si256(low, high));
            // SAFETY: as in `load`.
            unsafe { _mm256_storeu_si256(sum.as_mut_ptr().cast(), added) };
        }
        last_sums.iter_mut().zip(last).for_each(|(sum, byte)| *sum ^= times(*byte, factor));
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::rng::Rng;

    use super::*;

    #[test]
    fn vector_instructions_give_the_bytes_of_the_plain_way_and_touch_no_others() {
        let Some(vector) = vector() else { return };
        let mut rng = Rng::new(1);
        // Every value is in each 256 of them.
        let bytes: Vec<u8> = (0..400).map(|i| (i * 37) as u8).collect();
        let before: Vec<u8> = (0..400).map(|_| rng.u64() as u8).collect();
        for factor in 0..=255 {
            for length in [0, 1, 31, 32, 33, 95, 257 + rng.below(64) as usize] {
                let [to, from, more] = [(); 3].map(|()| rng.below(33) as usize);
                for (room, given) in [(length, length), (length + more, length), (length, length + more)] {
                    let [plain, quick] = [Adder::PLAIN, vector].map(|adder| {
                        let mut sum = before.clone();
                        (adder.add)(&mut sum[to..to + room], &bytes[from..from + given], factor);
                        sum
                    });
                    assert_eq!(plain, quick, "factor {factor}, {given} bytes at {from} to {room} at {to}");
                }
            }
        }
    }
}
