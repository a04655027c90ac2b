// Package render prints the tables, summaries and times that several commands share. It reads no flags and calls no
// node. The sentences about the cluster's state come from the package view.
package render
