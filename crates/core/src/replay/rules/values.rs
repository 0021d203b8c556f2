//! Type-erased states and events. Only the [`Rules`](super::Rules) that made them know their types.
//!
//! Downcasting to the wrong type is a bug, and panics.

use std::any::Any;
use std::fmt;

const OTHER_TYPE: &str = "a value was passed to the rules of a different aggregate type";

trait CloneAny: Any + Send + Sync {
    fn clone_box(&self) -> Box<dyn CloneAny>;
}

impl<T: Any + Clone + Send + Sync> CloneAny for T {
    fn clone_box(&self) -> Box<dyn CloneAny> {
        Box::new(self.clone())
    }
}

/// The state of an aggregate of any type.
pub struct DynState(Box<dyn CloneAny>);

impl DynState {
    pub fn new(state: impl Any + Clone + Send + Sync) -> Self {
        Self(Box::new(state))
    }

    pub fn as_any(&self) -> &dyn Any {
        &*self.0
    }

    pub fn get<T: Any>(&self) -> &T {
        self.as_any().downcast_ref().expect(OTHER_TYPE)
    }

    pub fn get_mut<T: Any>(&mut self) -> &mut T {
        let state: &mut dyn Any = &mut *self.0;
        state.downcast_mut().expect(OTHER_TYPE)
    }

    pub fn into_inner<T: Any>(self) -> T {
        unbox(self.0)
    }
}

impl fmt::Debug for DynState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DynState").finish_non_exhaustive()
    }
}

impl Clone for DynState {
    fn clone(&self) -> Self {
        Self((*self.0).clone_box())
    }
}

/// An event of an aggregate of any type.
pub struct DynEvent(Box<dyn Any + Send + Sync>);

impl DynEvent {
    pub fn new(event: impl Any + Send + Sync) -> Self {
        Self(Box::new(event))
    }

    pub fn get<T: Any>(&self) -> &T {
        self.0.downcast_ref().expect(OTHER_TYPE)
    }

    pub(crate) fn get_mut<T: Any>(&mut self) -> &mut T {
        self.0.downcast_mut().expect(OTHER_TYPE)
    }

    pub fn into_inner<T: Any>(self) -> T {
        unbox(self.0)
    }
}

pub fn unbox<T: Any>(value: Box<dyn Any>) -> T {
    *value.downcast().expect(OTHER_TYPE)
}
