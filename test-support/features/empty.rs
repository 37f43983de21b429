//! Has no code. Selecting this package makes Cargo enable the features that the tests of the whole workspace enable, so
//! that all selections share one build. It has no tests, so Cargo builds none of its dependencies.
