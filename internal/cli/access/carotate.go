package access

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/certificates"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/tty"
	"matriarch/transport"
	"matriarch/transport/pki"
)

// caRotation is one run of 'matriarch ca rotate'. Decision 94 gives the reasons for its steps.
type caRotation struct {
	f  *cmdutil.Factory
	c  *cli.Context
	cl cmdutil.Client // replaced after each step

	callerKey string // the hash of the calling user's key; empty on a node
}

// caKeyPair is a CA with its private key, both in PEM.
type caKeyPair struct {
	fingerprint string
	cert, key   []byte
	variants    map[fsm.NodeID]caKeyPair // the nodes that have another certificate for the same key
}

// forNode returns the CA with the certificate that the node has, or is to get.
func (ca caKeyPair) forNode(id fsm.NodeID) caKeyPair {
	if variant, ok := ca.variants[id]; ok {
		return variant
	}
	return ca
}

// buildRequest returns the request for one step of the rotation to the CA.
func (ca caKeyPair) buildRequest(step string) admin.KeysRequest {
	if step == admin.KeysTrust {
		return admin.KeysRequest{Do: step, Cert: ca.cert, Key: ca.key}
	}
	return admin.KeysRequest{Do: step, CA: ca.fingerprint}
}

func caRotate(c *cli.Context, f *cmdutil.Factory) error {
	if c.Bool("force") && c.Bool("abandon") {
		return cmdutil.Usagef("--abandon needs all nodes: not with --force")
	}
	if c.Bool("dry-run") && c.Bool("abandon") {
		return cmdutil.Usagef("--abandon has no dry run")
	}
	r := &caRotation{f: f, c: c}
	if err := r.connect(); err != nil {
		return err
	}
	defer func() { r.cl.Close() }()
	s, err := readNewestState(c.Context, r.cl)
	if err != nil {
		return fmt.Errorf("ca rotate: %w", err)
	}
	if c.Bool("dry-run") {
		items := render.ListAccess(s)
		return f.Print(items, func(w io.Writer) { render.AccessItems(w, items) })
	}
	answers, missing := askDatabaseNodes(c.Context, r.cl, s, admin.KeysRequest{Do: admin.KeysShow})
	for _, n := range s.Members(fsm.NoGroup) {
		if _, err := admin.Certificates.Send(c.Context, r.cl, n, admin.CertificatesRequest{}); err != nil {
			missing = append(missing, arbiterError(n, err))
		}
	}
	if missing != nil && !c.Bool("force") {
		return fmt.Errorf("ca rotate refused: every node has to take part: %w: bring it back or remove it, "+
			"or use --force, after which it has to join again", missing)
	}
	if c.Bool("abandon") {
		return r.abandon(s, answers)
	}
	if missing != nil {
		r.notify("These nodes keep the old CA and are locked out: %v. After a theft the attacker can still control "+
			"them: remove them instead of joining them again.", missing)
	}
	return r.run(s, answers)
}

// connect opens new connections to the cluster, with this host's present certificate and CAs.
func (r *caRotation) connect() error {
	at, err := r.f.Target()
	if err != nil {
		return err
	}
	if at.User != nil {
		key, err := transport.LoadUserKey([]byte(at.User.Key))
		if err != nil {
			return fmt.Errorf("context %s: %w: log in again", at.User.Name, err)
		}
		r.callerKey = key.Hash()
	}
	cl, err := r.f.Open(at)
	if err != nil {
		return err
	}
	if r.cl != nil {
		r.cl.Close()
	}
	r.cl = cl
	return nil
}

// notify writes a message to standard error, also with --yes.
func (r *caRotation) notify(format string, args ...any) { tty.Of(r.f.Err).Linef(format, args...) }

// run lets the operator review the state s, revokes credentials, and replaces the CA by one that it generates.
func (r *caRotation) run(s *fsm.State, answers map[fsm.NodeID]admin.KeysAnswer) error {
	unfinished, holder, err := findUnfinishedRotation(s, answers)
	if err != nil {
		return err
	}
	if err := r.review(s, unfinished); err != nil {
		return err
	}
	// Ctrl-C ends the command with a message that says how to continue.
	ctx, stop := cmdutil.CancelOnInterrupt(r.c.Context)
	defer stop()
	r.c.Context = ctx
	expected := r.listAccessAfterRevocation(s)
	if err := r.revokeCredentials(s); err != nil {
		return fmt.Errorf("ca rotate stopped before the first step: %w: run it again", err)
	}
	if s, err = readNewestState(r.c.Context, r.cl); err == nil {
		err = checkAccessUnchanged(s, expected)
	}
	if err != nil {
		return fmt.Errorf("ca rotate stopped before the first step: %w", err)
	}
	if unfinished != "" {
		if err := r.finishEarlierRotation(s, answers, unfinished, holder); err != nil {
			return err
		}
	}
	ca, err := generateCA(s.Cluster.ID)
	if err != nil {
		return fmt.Errorf("ca rotate: %w", err)
	}
	if err := r.rotateTo(ca, "the new CA"); err != nil {
		return err
	}
	if s, err = readNewestState(r.c.Context, r.cl); err == nil {
		// A holder of the old CA's key was able to add users and tokens until the last step.
		err = errors.Join(r.revokeCredentials(s), checkAccessUnchanged(s, expected), r.checkRotated(s, ca.fingerprint))
	}
	if err != nil {
		return fmt.Errorf("ca rotate: the CA is %s, but the final check failed: %w", ca.fingerprint, err)
	}
	return r.f.Done("the CA is %s", ca.fingerprint)
}

// review shows what grants access and what the command is going to do, and asks for confirmation.
func (r *caRotation) review(s *fsm.State, unfinished string) error {
	render.AccessItems(r.f.Err, render.ListAccess(s))
	if unfinished != "" {
		r.notify("An unfinished rotation to the CA %s was found. It is finished first, and that CA is then replaced "+
			"too. If no operator began it, an attacker did: see docs/security.md#when-a-secret-leaks.", unfinished)
	}
	question := fmt.Sprintf("The CA of cluster %s is replaced on %d nodes, and all tokens are revoked.",
		s.Cluster.ID, len(s.Nodes))
	if users := len(slices.DeleteFunc(slices.Collect(maps.Values(s.Users)), r.keepsUser)); users > 0 {
		question += fmt.Sprintf(" Users are removed (%d); in a routine rotation, --keep-users keeps them.", users)
	}
	return r.f.Confirm("yes", question+" The other items stay: stop here if you do not recognize one.")
}

// keepsUser reports whether a user outlives the rotation. The caller is identified by the key, because an attacker may
// have given the caller's name to another user.
func (r *caRotation) keepsUser(u fsm.User) bool {
	return r.c.Bool("keep-users") || r.callerKey != "" && u.Key == r.callerKey
}

// listAccessAfterRevocation returns what ListAccess is expected to return after revokeCredentials.
func (r *caRotation) listAccessAfterRevocation(s *fsm.State) []render.AccessItem {
	return slices.DeleteFunc(render.ListAccess(s), func(item render.AccessItem) bool {
		return item.Kind == render.AccessJoinToken || item.Kind == render.AccessLoginToken ||
			item.Kind == render.AccessUser && !r.keepsUser(s.Users[item.Name])
	})
}

// revokeCredentials revokes the join tokens and login tokens in s, and removes the users that are not kept. It ignores
// refusals, which a concurrent removal causes: checkAccessUnchanged finds what is left.
func (r *caRotation) revokeCredentials(s *fsm.State) error {
	var requests []fsm.Command
	for _, id := range slices.Sorted(maps.Keys(s.Tokens)) {
		requests = append(requests, fsm.TokenDrop{ID: id})
	}
	for _, name := range slices.Sorted(maps.Keys(s.Users)) {
		switch u := s.Users[name]; {
		case !r.keepsUser(u):
			requests = append(requests, fsm.UserDrop{Name: name, By: cmdutil.Operator()})
			fmt.Fprintf(r.f.Err, "removing user %s; if you recognize the user and the role, run afterwards:\n    %s\n",
				render.EscapeUnprintable(name), render.UserAddCommand(u, r.f.Now()))
		case u.Token != nil: // A login with this token would replace the user's key.
			u.Token = nil
			put := fsm.UserPut{User: u, RevokeToken: true, By: cmdutil.Operator()}
			requests = append(requests, put)
		}
	}
	for _, request := range requests {
		err := r.f.Submit(r.c.Context, r.cl, request)
		if _, refused := errors.AsType[*cmdutil.RefusalError](err); err != nil && !refused {
			return fmt.Errorf("revoke users and tokens: %w", err)
		}
	}
	return nil
}

// checkAccessUnchanged returns an error that lists how the items in s differ from those that the operator reviewed.
func checkAccessUnchanged(s *fsm.State, reviewed []render.AccessItem) error {
	now := render.ListAccess(s)
	changes := render.FormatItemsNotIn("- ", reviewed, now) + render.FormatItemsNotIn("+ ", now, reviewed)
	if changes == "" {
		return nil
	}
	return fmt.Errorf("items that grant access or run code changed after they were listed:%s\nIf no operator changed "+
		"them, an attacker still has access, also to a new CA's key: see docs/security.md#when-a-secret-leaks. "+
		"Then run the command again", changes)
}

// findUnfinishedRotation returns the fingerprint of the CA that an unfinished rotation leads to, and a database node
// that has the CA's key. The fingerprint is empty if there is no such rotation. Nodes may sign with
// different CAs: they have answered the same caller, so they can all be given a new CA.
func findUnfinishedRotation(s *fsm.State, answers map[fsm.NodeID]admin.KeysAnswer) (string, fsm.Node, error) {
	staged := map[string]fsm.Node{}
	for _, n := range s.Servers() {
		a, answered := answers[n.ID]
		switch {
		case !answered:
			continue
		case a.Report.Old != "":
			return a.Report.Signing, n, nil
		case a.Report.Next != "":
			staged[a.Report.Next] = n
		}
	}
	if len(staged) > 1 {
		return "", fsm.Node{}, fmt.Errorf("ca rotate refused: %d different rotations are unfinished: make sure that "+
			"no operator is running one, then run 'matriarch ca rotate --abandon'", len(staged))
	}
	for fingerprint, n := range staged {
		return fingerprint, n, nil
	}
	return "", fsm.Node{}, nil
}

// finishEarlierRotation completes the rotation to the CA with the given fingerprint, whose key the node holder has.
func (r *caRotation) finishEarlierRotation(
	s *fsm.State, answers map[fsm.NodeID]admin.KeysAnswer, fingerprint string, holder fsm.Node,
) error {
	ca, err := r.fetchCA(holder, fingerprint)
	if err != nil {
		return err
	}
	// An attacker can give each node another certificate for the same key. Each node then continues with its own.
	ca.variants = map[fsm.NodeID]caKeyPair{}
	for id, a := range answers {
		for _, held := range []string{a.Report.Signing, a.Report.Next} {
			if held == "" || held == fingerprint {
				continue
			}
			other, err := r.fetchCA(s.Nodes[id], held)
			if err != nil {
				return err
			}
			if bytes.Equal(other.key, ca.key) {
				ca.variants[id] = other
			}
		}
		// A node that has staged yet another CA would refuse every step, and --abandon is no longer possible.
		if next := a.Report.Next; next != "" && next != ca.forNode(id).fingerprint {
			forget := admin.KeysRequest{Do: admin.KeysForget, CA: next}
			if _, err := admin.Keys.Send(r.c.Context, r.cl, s.Nodes[id], forget); err != nil {
				return fmt.Errorf("ca rotate: discard the CA %s: %w", next, err)
			}
		}
	}
	return r.rotateTo(ca, "the unfinished rotation's CA")
}

func (r *caRotation) fetchCA(holder fsm.Node, fingerprint string) (caKeyPair, error) {
	a, err := admin.Keys.Send(r.c.Context, r.cl, holder, admin.KeysRequest{Do: admin.KeysHand, CA: fingerprint})
	if err != nil {
		return caKeyPair{}, fmt.Errorf("ca rotate: fetch the CA %s of the unfinished rotation: %w", fingerprint, err)
	}
	return caKeyPair{fingerprint: fingerprint, cert: a.Cert, key: a.Key}, nil
}

func generateCA(clusterID string) (caKeyPair, error) {
	ca, err := pki.NewCA(clusterID, time.Now())
	if err != nil {
		return caKeyPair{}, err
	}
	key, err := ca.KeyPEM()
	return caKeyPair{fingerprint: ca.Fingerprint(), cert: ca.CertPEM(), key: key}, err
}

// rotateTo takes all nodes through the three steps. Progress messages call the CA by label.
func (r *caRotation) rotateTo(ca caKeyPair, label string) error {
	for _, step := range []struct{ result, do string }{
		{"trusts " + label + " too", admin.KeysTrust},
		{"shows certificates of " + label, admin.KeysSign},
		{"trusts " + label + " only", admin.KeysDrop},
	} {
		if err := r.takeStep(ca, step.do, step.result); err != nil {
			return fmt.Errorf("ca rotate stopped before the next step, nothing is broken: %w: run it again when all "+
				"nodes answer, or with --force, after which the missing nodes must join again", err)
		}
		if err := r.connect(); err != nil { // This host's certificates have changed with its node's.
			return err
		}
	}
	return nil
}

// takeStep sends one step to every database node. A node that does not answer stops the rotation unless --force is
// given. A node that refuses always stops it, because the next step would lock out a running node. Each arbiter then
// renews its certificate, and so adopts the CAs of the others. Only checkRotated evaluates an arbiter's answer.
func (r *caRotation) takeStep(ca caKeyPair, step, result string) error {
	s, err := readNewestState(r.c.Context, r.cl) // A node may have joined since the last step.
	if err != nil {
		return err
	}
	var failed away
	for _, n := range s.Servers() {
		if _, err := admin.Keys.Send(r.c.Context, r.cl, n, ca.forNode(n.ID).buildRequest(step)); err != nil {
			failed = append(failed, err)
		} else {
			r.notify("%s %s", render.EscapeUnprintable(n.Name), result)
		}
	}
	if failed != nil && (!r.c.Bool("force") || failed.refused()) {
		return failed
	}
	for _, n := range s.Members(fsm.NoGroup) {
		if _, err := admin.Certificates.Send(r.c.Context, r.cl, n, admin.CertificatesRequest{Renew: true}); err != nil {
			r.notify("%v", arbiterError(n, err))
		}
	}
	return nil
}

// checkRotated returns an error unless every node uses the given CA and no other. With --force it skips the nodes that
// do not answer.
func (r *caRotation) checkRotated(s *fsm.State, fingerprint string) error {
	isRotated := func(report certificates.Report) bool {
		return report.Signing == fingerprint && report.Next == "" && report.Old == "" && report.Signed()
	}
	var errs []error
	answers, failed := askDatabaseNodes(r.c.Context, r.cl, s, admin.KeysRequest{Do: admin.KeysShow})
	if failed != nil && !r.c.Bool("force") {
		errs = append(errs, fmt.Errorf("not all nodes answered: %w: run it again", failed))
	}
	for _, n := range s.Servers() {
		if a, ok := answers[n.ID]; ok && !isRotated(a.Report) {
			errs = append(errs, fmt.Errorf("%s missed some steps: run it again", n.Name))
		}
	}
	for _, n := range s.Members(fsm.NoGroup) {
		// Only a renewal proves that an arbiter has dropped the old CA: its report names just the CA that signs.
		report, err := admin.Certificates.Send(r.c.Context, r.cl, n, admin.CertificatesRequest{Renew: true})
		if err == nil && !isRotated(report) || err != nil && !r.c.Bool("force") {
			errs = append(errs, fmt.Errorf("arbiter %s has not adopted the new CA: remove it with '%s', "+
				"or join it again if you trust it", render.EscapeUnprintable(n.Name), render.CommandOn(n.Name, "remove")))
		}
	}
	return errors.Join(errs...)
}

// arbiterError quotes the error of a call to an arbiter, because the arbiter may have chosen the text.
func arbiterError(n fsm.Node, err error) error {
	return fmt.Errorf("the call to arbiter %s failed: %q", render.EscapeUnprintable(n.Name), err.Error())
}

// abandon takes back the first step of an unfinished rotation.
func (r *caRotation) abandon(s *fsm.State, answers map[fsm.NodeID]admin.KeysAnswer) error {
	staged := map[string]bool{}
	for _, a := range answers {
		if a.Report.Next != "" {
			staged[a.Report.Next] = true
		}
	}
	for _, n := range s.Servers() {
		if report := answers[n.ID].Report; report.Old != "" || staged[report.Signing] {
			return fmt.Errorf("ca rotate --abandon refused: %s shows certificates of the new CA, or did: "+
				"only forward is possible, with 'matriarch ca rotate'", n.Name)
		}
	}
	if len(staged) == 0 {
		return r.f.Done("no CA rotation is under way")
	}
	const question = "The unfinished CA rotation is abandoned. Make sure that no other operator is running it."
	if err := r.f.Confirm("yes", question); err != nil {
		return err
	}
	for ca := range staged {
		err := r.takeStep(caKeyPair{fingerprint: ca}, admin.KeysForget, "does not trust the CA "+short(ca))
		if err != nil {
			return fmt.Errorf("ca rotate --abandon stopped, nothing is broken: %w: run it again", err)
		}
	}
	return r.f.Done("the CA rotation is abandoned")
}
