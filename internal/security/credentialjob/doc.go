// Package credentialjob manages a node's certificates and PostgreSQL passwords while the node runs. It also performs this
// node's steps in a rotation of the CA or of the passwords.
package credentialjob
