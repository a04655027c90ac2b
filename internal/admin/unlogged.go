package admin

import (
	"context"
	"fmt"
	"strings"
	"time"

	"matriarch/fsm"
	"matriarch/pgmanager"
	"matriarch/transport"
)

// CallUnloggedTables asks a node for the unlogged tables of its group.
const CallUnloggedTables = "unlogged_tables"

// UnloggedTable is an element of the answer to CallUnloggedTables.
type UnloggedTable = pgmanager.UnloggedTable

// unloggedTimeout is short, because an operator who asks for a failover must not wait long for a dead member.
const unloggedTimeout = 3 * time.Second

func registerUnloggedTables(rpc *transport.RPCServer, src Source) {
	list := func(ctx context.Context, _ transport.Peer, _ struct{}) ([]pgmanager.UnloggedTable, error) {
		tables, err := src.UnloggedTables(ctx)
		return tables, refused(err)
	}
	transport.Register(rpc, CallUnloggedTables, list)
}

// UnloggedTables asks one node for the unlogged tables of its group.
func (c *Client) UnloggedTables(ctx context.Context, n fsm.Node) (tables []pgmanager.UnloggedTable, err error) {
	err = c.call(ctx, c.addr(n), string(n.ID), CallUnloggedTables, struct{}{}, &tables)
	return tables, err
}

// ListUnlogged asks one node for the unlogged tables of its group.
type ListUnlogged func(context.Context, fsm.Node) ([]pgmanager.UnloggedTable, error)

// UnloggedWarning returns a sentence that names the unlogged tables which a group loses when another server becomes
// its primary, or "" if it has none. It asks the given members at once, and prefers the answer of the first. If none
// answers, the sentence says that the tables are not known.
func UnloggedWarning(ctx context.Context, group fsm.GroupID, members []fsm.Node, list ListUnlogged) string {
	ctx, cancel := context.WithTimeout(ctx, unloggedTimeout)
	defer cancel()
	answers := make([]chan []pgmanager.UnloggedTable, len(members))
	for i, n := range members {
		answers[i] = make(chan []pgmanager.UnloggedTable, 1)
		go func() {
			defer close(answers[i])
			if tables, err := list(ctx, n); err == nil {
				answers[i] <- tables
			}
		}()
	}
	for _, answer := range answers {
		if tables, ok := <-answer; ok {
			return unloggedText(group, tables)
		}
	}
	return fmt.Sprintf("If group %d has unlogged tables, they will be emptied: they could not be listed.", group)
}

func unloggedText(group fsm.GroupID, tables []pgmanager.UnloggedTable) string {
	if len(tables) == 0 {
		return ""
	}
	return fmt.Sprintf("These unlogged tables will lose the rows that group %d holds: %s. "+
		"To keep a table's rows, first run ALTER TABLE ... SET LOGGED.", group, JoinUnloggedTables(tables))
}

// JoinUnloggedTables returns the tables with their databases, separated by commas, for display.
func JoinUnloggedTables(tables []UnloggedTable) string {
	names := make([]string, len(tables))
	for i, t := range tables {
		names[i] = t.String()
	}
	return strings.Join(names, ", ")
}
