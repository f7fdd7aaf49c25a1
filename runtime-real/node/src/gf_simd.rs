//! SIMD multiply-accumulate in GF(2^8) for erasure coding. It is not in `core`, because CPU feature detection
//! needs `std` and the intrinsics need `unsafe`.

use cairn_core_types::erasure::GfKernel;

/// Returns the fastest implementation, which daemons and clients use.
pub fn fastest() -> GfKernel {
    // In the unoptimised `dev` profile, every intrinsic is a function call, so SIMD is slower.
    if cfg!(debug_assertions) {
        return GfKernel::PLAIN;
    }
    vector().unwrap_or(GfKernel::PLAIN)
}

/// Returns the SIMD implementation, if this CPU supports one.
pub fn vector() -> Option<GfKernel> {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        // SAFETY: the processor has AVX2.
        return Some(GfKernel { add: |sum, bytes, factor| unsafe { avx2::add(sum, bytes, factor) } });
    }
    None
}

#[cfg(target_arch = "x86_64")]
mod avx2 {
    use std::arch::x86_64::{
        __m256i, _MM_HINT_T1, _mm_prefetch, _mm256_and_si256, _mm256_loadu_si256, _mm256_set1_epi8,
        _mm256_shuffle_epi8, _mm256_srli_epi16, _mm256_storeu_si256, _mm256_xor_si256,
    };

    use cairn_core_types::erasure::{STRIDE, times};

    const VECTOR_BYTES: usize = 32;

    /// For each factor, its products with all low nibbles and all high nibbles. A shuffle works within each
    /// 128-bit lane, so the 16 products are stored twice.
    static PRODUCTS: [[[u8; VECTOR_BYTES]; 2]; 256] = {
        let mut products = [[[0; VECTOR_BYTES]; 2]; 256];
        let mut i = 0;
        while i < 256 * VECTOR_BYTES {
            let factor = i / VECTOR_BYTES;
            let at = i % VECTOR_BYTES;
            let nibble = (i % 16) as u8;
            products[factor][0][at] = times(factor as u8, nibble);
            products[factor][1][at] = times(factor as u8, nibble << 4);
            i += 1;
        }
        products
    };

    #[target_feature(enable = "avx2")]
    fn load(bytes: &[u8; VECTOR_BYTES]) -> __m256i {
        // SAFETY: the array is 32 bytes long, and the access needs no alignment.
        unsafe { _mm256_loadu_si256(bytes.as_ptr().cast()) }
    }

    #[target_feature(enable = "avx2")]
    pub(super) fn add(sum: &mut [u8], bytes: &[u8], factor: u8) {
        let length = sum.len().min(bytes.len());
        let (sums, last_sums) = sum[..length].as_chunks_mut();
        let (vectors, last) = bytes[..length].as_chunks();
        let [lower, upper] = &PRODUCTS[usize::from(factor)];
        let lower = load(lower);
        let upper = load(upper);
        let nibble_mask = _mm256_set1_epi8(0x0f);
        for (sum, bytes) in sums.iter_mut().zip(vectors) {
            // `GfKernel::sum` alternates between its inputs one stride at a time, which defeats the hardware
            // prefetcher. Prefetching the next stride doubles the speed. A prefetch is only a hint, so any
            // address is allowed.
            _mm_prefetch::<_MM_HINT_T1>(bytes.as_ptr().wrapping_add(STRIDE).cast());
            let bytes = load(bytes);
            let low = _mm256_shuffle_epi8(lower, _mm256_and_si256(bytes, nibble_mask));
            let high =
                _mm256_shuffle_epi8(upper, _mm256_and_si256(_mm256_srli_epi16::<4>(bytes), nibble_mask));
            let added = _mm256_xor_si256(load(sum), _mm256_xor_si256(low, high));
            // SAFETY: as in `load`.
            unsafe { _mm256_storeu_si256(sum.as_mut_ptr().cast(), added) };
        }
        last_sums.iter_mut().zip(last).for_each(|(sum, byte)| *sum ^= times(*byte, factor));
    }
}

#[cfg(test)]
mod tests {
    use cairn_core_types::rng::Rng;

    use super::*;

    #[test]
    fn simd_matches_scalar_and_stays_within_bounds() {
        let Some(vector) = vector() else { return };
        let mut rng = Rng::new(1);
        // Any 256 consecutive bytes contain every value.
        let bytes: Vec<u8> = (0..400).map(|i| (i * 37) as u8).collect();
        let before: Vec<u8> = (0..400).map(|_| rng.u64() as u8).collect();
        for factor in 0..=255 {
            for length in [0, 1, 31, 32, 33, 95, 257 + rng.below(64) as usize] {
                let [to, from, extra] = [(); 3].map(|()| rng.below(33) as usize);
                for (output_length, input_length) in
                    [(length, length), (length + extra, length), (length, length + extra)]
                {
                    let [plain, simd] = [GfKernel::PLAIN, vector].map(|kernel| {
                        let mut sum = before.clone();
                        (kernel.add)(
                            &mut sum[to..to + output_length],
                            &bytes[from..from + input_length],
                            factor,
                        );
                        sum
                    });
                    assert_eq!(
                        plain, simd,
                        "factor {factor}, {input_length} bytes at {from} to {output_length} at {to}"
                    );
                }
            }
        }
    }
}
