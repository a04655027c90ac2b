// Package policy tests the sources and the workflows for rules that no compiler or linter checks.
package policy
