package admin

import (
	"context"
	"fmt"
	"strings"
	"time"

	"matriarch/fsm"
	"matriarch/pgmanager/unlogged"
	"matriarch/rpc"
)

// UnloggedTable is an element of the answer to UnloggedTables.
type UnloggedTable = unlogged.Table

// unloggedTimeout is short, because an operator who asks for a failover must not wait long for a dead member.
const unloggedTimeout = 3 * time.Second

// UnloggedWarning returns a sentence that names the unlogged tables which a group loses when another server becomes
// its primary, or "" if it has none. It asks the given members at once, and prefers the answer of the first. If none
// answers, the sentence says that the tables are not known.
func UnloggedWarning(ctx context.Context, group fsm.GroupID, members []fsm.Node, s rpc.Sender) string {
	ctx, cancel := context.WithTimeout(ctx, unloggedTimeout)
	defer cancel()
	answers := make([]chan []unlogged.Table, len(members))
	for i, n := range members {
		answers[i] = make(chan []unlogged.Table, 1)
		go func() {
			defer close(answers[i])
			if tables, err := UnloggedTables.Send(ctx, s, n, rpc.None{}); err == nil {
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

func unloggedText(group fsm.GroupID, tables []unlogged.Table) string {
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
