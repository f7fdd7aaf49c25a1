//! Generates a random value of any deserializable type, using a deserializer that reads from a random number
//! generator.

use alloc::string::String;
use serde::de::value::{Error, StrDeserializer};
use serde::de::{self, DeserializeOwned, DeserializeSeed, Deserializer, Visitor};

use crate::rng::Rng;

/// Lists are shorter than this.
const MAX_ITEMS: u64 = 5;

/// A deserializer that yields random numbers, random enum variants and short lists.
pub(super) struct RandomDeserializer(pub(super) Rng);

impl RandomDeserializer {
    /// Generates a random value. Fields that serde skips get their defaults.
    pub(super) fn any<T: DeserializeOwned>(&mut self) -> T {
        T::deserialize(self).expect("the type contains only supported field types")
    }
}

/// Implements the integer methods by truncating a random `u64`.
macro_rules! numbers {
    ($($method:ident $visit:ident;)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            visitor.$visit(self.0.u64() as _)
        }
    )*};
}

impl<'de> Deserializer<'de> for &mut RandomDeserializer {
    type Error = Error;

    numbers! {
        deserialize_u8 visit_u8;
        deserialize_u16 visit_u16;
        deserialize_u32 visit_u32;
        deserialize_i64 visit_i64;
        deserialize_u64 visit_u64;
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_bool(self.0.chance(1, 2))
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let alphabet = ['a', 'b', 'z', 'é', '7', '.', ':', '/', ' ', '\0'];
        let text: String = (0..self.0.below(21)).filter_map(|_| self.0.pick(&alphabet)).collect();
        visitor.visit_string(text)
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_byte_buf(self.any())
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.0.chance(1, 2) { visitor.visit_some(self) } else { visitor.visit_none() }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let length = self.0.below(MAX_ITEMS) as usize;
        self.deserialize_tuple(length, visitor)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(Items { generator: self, remaining: length })
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let remaining = self.0.below(MAX_ITEMS) as usize;
        visitor.visit_map(Items { generator: self, remaining })
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &str,
        fields: &[&str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(fields.len(), visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &str,
        names: &[&str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        // Select the variant by name rather than by index, because the list includes aliases.
        let name = *self.0.pick(names).expect("an enum with variants");
        visitor.visit_enum(Variant { generator: self, name })
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        Err(de::Error::invalid_type(
            de::Unexpected::Other("a type that the generator does not support"),
            &visitor,
        ))
    }

    serde::forward_to_deserialize_any! {
        i8 i16 i32 f32 f64 char str bytes unit unit_struct tuple_struct identifier ignored_any
    }
}

/// The items of a list, or the fields of a struct.
struct Items<'a> {
    generator: &'a mut RandomDeserializer,
    remaining: usize,
}

impl<'de> de::SeqAccess<'de> for Items<'_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        let Some(remaining) = self.remaining.checked_sub(1) else { return Ok(None) };
        self.remaining = remaining;
        seed.deserialize(&mut *self.generator).map(Some)
    }
}

impl<'de> de::MapAccess<'de> for Items<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        de::SeqAccess::next_element_seed(self, seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(&mut *self.generator)
    }
}

/// The randomly selected variant.
struct Variant<'a> {
    generator: &'a mut RandomDeserializer,
    name: &'a str,
}

impl<'de> de::EnumAccess<'de> for Variant<'_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        Ok((seed.deserialize(StrDeserializer::<Error>::new(self.name))?, self))
    }
}

impl<'de> de::VariantAccess<'de> for Variant<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self.generator)
    }

    fn tuple_variant<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Error> {
        self.generator.deserialize_tuple(length, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: &[&str], visitor: V) -> Result<V::Value, Error> {
        self.generator.deserialize_tuple(fields.len(), visitor)
    }
}
