// Package view turns the Status of one node into the data and the English text that the command line, the REST API, the
// web page and the metrics show.
//
// Only this package and its subpackages describe the replicated state in English. Package wording has the sentence for
// each fsm.Condition, history.go has the sentence for each fsm.Event, and the files problems*.go derive the list of
// problems.
//
// Every view is a pure function of a Status. The package contacts no node, decides nothing and prints nothing.
package view
