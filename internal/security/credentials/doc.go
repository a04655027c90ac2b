// Package credentials has the operator procedures that issue or replace a credential: join tokens, users' login tokens,
// certificates, the CA and the generated passwords. It follows the conventions of package ops.
package credentials
