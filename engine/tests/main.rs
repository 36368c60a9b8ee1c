//! The tests of the engine process and its gateway. They form one program, because each takes seconds to link.

mod gateway;
mod index;
mod lake;
mod session;
mod support;
