// Package policy tests the sources and the workflows for security rules that no compiler checks.
package policy
