//! Bucket configurations that the gateway never has, and whose absence S3 reports with an empty response.

/// Implements the given calls with an empty response. It emits the expansion of `async_trait` by hand,
/// because that attribute does not see inside macro invocations.
macro_rules! absent_configurations {
    ($($call:ident($input:ty) -> $output:ty;)*) => {$(
        fn $call<'life0, 'async_trait>(
            &'life0 self,
            _: S3Request<$input>,
        ) -> std::pin::Pin<Box<dyn Future<Output = ApiResult<$output>> + Send + 'async_trait>>
        where
            'life0: 'async_trait,
            Self: 'async_trait,
        {
            Box::pin(async { respond(<$output>::default()) })
        }
    )*};
}
pub(crate) use absent_configurations;
