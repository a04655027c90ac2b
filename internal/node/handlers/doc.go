// Package handlers implements admin.Node: it assembles a node's status, checks an operator's command against the
// running servers before it is proposed, and answers the operators' calls about this node.
package handlers
