package e2e

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness/cluster"
)

// TestSubscriptionIntoTheClusterIsRepaired checks that the agent changes a subscription with PostgreSQL's defaults,
// says so in the history, and only reports a subscription whose value an operator has chosen.
func TestSubscriptionIntoTheClusterIsRepaired(t *testing.T) {
	t.Parallel()
	c := cluster.New(t)
	p := c.Bootstrap("n1")
	c.WaitHealthy()
	const create = "CREATE SUBSCRIPTION %s CONNECTION 'host=/nowhere' PUBLICATION p WITH (connect = false%s)"
	p.Exec(cluster.Database, fmt.Sprintf(create, "chosen", ", synchronous_commit = local"),
		"ALTER SUBSCRIPTION chosen ENABLE", fmt.Sprintf(create, "orders", ""))
	for command, want := range map[string]string{
		"history --all": "synchronous_commit of subscription orders in database app was changed from off to on",
		"status":        "a failover may lose rows of subscription chosen in database app,",
	} {
		c.Eventually(command+" names the subscription", func() error {
			out := p.CLI(strings.Fields(command)...).Out
			if !strings.Contains(strings.Join(strings.Fields(out), " "), want) {
				return fmt.Errorf("%q is missing in:\n%s", want, out)
			}
			return nil
		})
	}
	require.Equal(t, "local on",
		query[string](t, p, "SELECT string_agg(subsynccommit, ' ' ORDER BY subname) FROM pg_subscription"))
}
