//! A wrapper for indexes that follow from the rest of the catalog.

use core::hash::{Hash, Hasher};
use core::ops::{Deref, DerefMut};

/// An index that is no part of a digest or a checkpoint. [`Catalog::from_image`](crate::Catalog::from_image)
/// rebuilds it.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Derived<T>(pub(crate) T);

impl<T> Hash for Derived<T> {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

impl<T> Deref for Derived<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T> DerefMut for Derived<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.0
    }
}
