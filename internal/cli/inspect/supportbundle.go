package inspect

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/authz"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/diagnose/bundle"
	"matriarch/internal/util/tty"
	"matriarch/internal/view"
	"matriarch/transport/rpc"
)

func supportBundleCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "support-bundle", Usage: "gather state, logs and settings, without secrets, in one archive",
		ArgsUsage: "[FILE]",
		Description: "Gathers what remote support needs: the state, list, explain and history, " +
			"and from every reachable node its status, the output of doctor, logs, metrics,\n" +
			"PostgreSQL's settings and pg_controldata. Secrets and the string constants of logged SQL are removed;\n" +
			"names, addresses and error messages remain: review the archive before you send it.\n" +
			"Example:\n   matriarch support-bundle /tmp/support.tar.gz\n   matriarch support-bundle --local",
		Flags:  []cli.Flag{cmdutil.BoolFlag("local", "collect files from this host only")},
		Action: f.Action(writeSupportBundle),
	}
}

// writeSupportBundle writes the state, logs and settings of the cluster to a tar.gz file. It generates a file name if
// the command line has none.
func writeSupportBundle(c *cli.Context, f *cmdutil.Factory) error {
	target, err := f.Target()
	if err != nil {
		return err
	}
	origin, localOnly := target.Node.Node.Name, c.Bool("local")
	var secrets bundle.Secrets
	switch {
	case target.User == nil:
		secrets, err = bundle.HostSecrets(target.Node)
		if err != nil {
			return err
		}
	case localOnly:
		return cmdutil.Usagef("--local can be used only on a node")
	default:
		origin = target.User.Name
	}
	file := cmp.Or(c.Args().First(), "matriarch-support-"+origin+"-"+f.Now().UTC().Format("20060102T150405Z")+".tar.gz")
	out, err := os.OpenFile(file, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return fmt.Errorf("support-bundle: %w", err)
	}
	files, state, missing := collectFiles(c.Context, f, target, localOnly)
	w := bundle.NewWriter(out, "matriarch-support", bundle.NewRedactor(secrets, state), f.Now())
	if len(missing) > 0 {
		files["missing.txt"] = strings.Join(missing, "\n") + "\n"
	}
	for _, name := range slices.Sorted(maps.Keys(files)) {
		err = errors.Join(err, w.Add(name, files[name]))
	}
	if err = errors.Join(err, w.Close(), out.Sync(), out.Close()); err != nil {
		return errors.Join(fmt.Errorf("support-bundle: %w", err), os.Remove(file))
	}
	for _, m := range missing {
		fmt.Fprintf(f.Err, "matriarch: not collected: %s\n", m)
	}
	return f.Print(map[string]any{"file": file, "missing": missing}, func(w tty.Stream) {
		fmt.Fprintf(w, "wrote %s (%d files)\n", file, len(files))
	})
}

// collectFiles gathers the contents of a support bundle. It returns the text of each file by name, the replicated state
// (nil if no node answered), and a message for each item that could not be collected.
func collectFiles(
	ctx context.Context, f *cmdutil.Factory, target cmdutil.Target, localOnly bool,
) (files map[string]string, state *fsm.State, missing []string) {
	files = map[string]string{}
	if target.User == nil {
		request := buildDoctorRequest(ctx, f, doctorOptions{localOnly: localOnly})
		for name, text := range bundle.CollectHostFiles(ctx, request, f.GatherFacts) {
			files["nodes/"+target.Node.Node.Name+"/"+name] = text
		}
	}
	cl, err := f.Open(target)
	if err != nil {
		return files, nil, []string{err.Error()}
	}
	defer cl.Close()
	st, err := cl.Cluster(ctx)
	if err != nil {
		return files, nil, []string{err.Error()}
	}
	addClusterFiles(authz.RedactStatus(st.WithoutSecrets()), files)
	// Each node is asked once, even if a forged state lists it many times.
	nodes := slices.SortedFunc(maps.Values(st.State.Nodes), func(a, b fsm.Node) int { return cmp.Compare(a.ID, b.ID) })
	nodes = slices.CompactFunc(nodes, func(a, b fsm.Node) bool { return a.ID == b.ID })
	if localOnly {
		nodes = slices.DeleteFunc(nodes, func(n fsm.Node) bool { return n.ID != cl.Self().NodeID })
	}
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, n := range nodes {
		wg.Go(func() {
			got, errs := collectNodeFiles(ctx, cl, n)
			mu.Lock()
			defer mu.Unlock()
			for name, text := range got {
				files["nodes/"+url.PathEscape(strings.TrimLeft(n.Name, "."))+"/"+name] = text
			}
			for _, err := range errs {
				missing = append(missing, err.Error())
			}
		})
	}
	wg.Wait()
	slices.Sort(missing)
	return files, st.State, missing
}

// addClusterFiles adds the files that describe the whole cluster.
func addClusterFiles(st view.Status, files map[string]string) {
	cluster := view.NewCluster(st)
	files["cluster/cluster.json"] = indentedJSON(cluster)
	files["cluster/state.json"] = indentedJSON(st.State)
	files["cluster/history.json"] = indentedJSON(listEvents(st, cluster.Groups))
	files["cluster/list.txt"] = renderText(func(w tty.Stream) { render.List(w, cluster) })
	for _, g := range cluster.Groups {
		name := fmt.Sprintf("cluster/explain-group-%d.txt", g.ID)
		files[name] = renderText(buildGroupExplanation(st, cluster, g).render)
	}
}

// collectNodeFiles fetches one node's part of a support bundle: its status, and its logs and settings. For the local
// node it fetches only the status, because the caller reads the local files directly.
func collectNodeFiles(ctx context.Context, cl cmdutil.Client, n fsm.Node) (files map[string]string, errs []error) {
	files = map[string]string{}
	if n.ID != cl.Self().NodeID {
		got, err := bundle.CollectFiles.Send(ctx, cl, n, rpc.None{})
		if invalid := bundle.CheckNodeFiles(got); invalid != nil {
			got, err = nil, fmt.Errorf("skipped the files of node %s: %w", n.Name, invalid)
		}
		if err != nil {
			errs = append(errs, err)
		}
		maps.Copy(files, got)
	}
	st, err := cl.StatusOf(ctx, n)
	if err != nil {
		return files, append(errs, err)
	}
	st = authz.RedactStatus(st.WithoutSecrets())
	if e, err := buildNodeExplanation(n, st); err == nil {
		files["explain.txt"] = renderText(e.render)
	}
	st.State = nil // The state is in the cluster's files.
	files["status.json"] = indentedJSON(st)
	return files, errs
}

func renderText(write func(tty.Stream)) string {
	var b strings.Builder
	write(tty.Of(&b))
	return b.String()
}

func indentedJSON(v any) string {
	b, err := json.MarshalIndent(v, "", "  ")
	if err != nil {
		return err.Error()
	}
	return string(b) + "\n"
}
