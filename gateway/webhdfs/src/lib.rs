//! The WebHDFS REST API.
