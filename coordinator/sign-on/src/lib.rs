//! Sign-on through an OpenID Connect provider.
