//! What a bucket can be without, and here always is, where S3 says so with an empty answer.

/// Answers such calls. What it writes is what `async_trait` makes of functions: that one does not look into macros.
macro_rules! without {
    ($($call:ident($input:ty) -> $output:ty;)*) => {$(
        fn $call<'life0, 'async_trait>(
            &'life0 self,
            _: S3Request<$input>,
        ) -> std::pin::Pin<Box<dyn Future<Output = Answer<$output>> + Send + 'async_trait>>
        where
            'life0: 'async_trait,
            Self: 'async_trait,
        {
            Box::pin(async { answer(<$output>::default()) })
        }
    )*};
}
pub(crate) use without;
