// Package view turns the Status of one node into the data and the English text that the command line, the REST API, the
// web page and the metrics show.
//
// The file history.go has the sentence for each fsm.Event, and the files problems*.go derive the list of problems. A
// condition, a stored reason and a rule each have their sentence beside their declaration, in fsm and fsm/decide.
//
// Every view is a pure function of a Status. The package contacts no node, decides nothing and prints nothing.
package view
