// Package browser drives a real Chromium for the tests of the web page.
//
// Called by: test/page and test/e2e.
//
// It must never reach beyond this machine.
package browser

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"encoding/base64"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/cdproto/accessibility"
	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/cdproto/log"
	"github.com/chromedp/cdproto/network"
	"github.com/chromedp/cdproto/page"
	"github.com/chromedp/cdproto/runtime"
	"github.com/chromedp/chromedp"
)

const patience = 2 * time.Minute

// axe is where deploy/deps.sh puts axe-core, seen from a folder of test/.
const axe = "../../.cache/axe.min.js"

// Tab is one tab. An exception, a message on the console, a violation of the content security policy or a request to another server fails the test.
type Tab struct {
	t    *testing.T
	ctx  context.Context
	addr string
}

// Need skips a test without Chromium.
func Need(t *testing.T) (path string) {
	path, err := exec.LookPath("chromium")
	if err != nil || testing.Short() {
		t.Skip("it needs Chromium ('make deps'), and is not short")
	}
	return path
}

// Open starts a browser that trusts the key of the server at addr, and no other.
func Open(t *testing.T, addr string) *Tab {
	path := Need(t)
	conn, err := tls.Dial("tcp", addr, &tls.Config{InsecureSkipVerify: true})
	if err != nil {
		t.Fatal(err)
	}
	key := sha256.Sum256(conn.ConnectionState().PeerCertificates[0].RawSubjectPublicKeyInfo)
	_ = conn.Close()
	ctx, cancel := chromedp.NewExecAllocator(context.Background(), append(chromedp.DefaultExecAllocatorOptions[:],
		chromedp.ExecPath(path), chromedp.DisableGPU, chromedp.WSURLReadTimeout(patience), chromedp.Flag("no-sandbox", os.Geteuid() == 0),
		chromedp.Flag("disable-quic", true), chromedp.Flag("disable-component-update", true), chromedp.Flag("no-proxy-server", true),
		chromedp.Flag("host-resolver-rules", "MAP * ~NOTFOUND, EXCLUDE 127.*"),
		chromedp.Flag("ignore-certificate-errors-spki-list", base64.StdEncoding.EncodeToString(key[:])),
	)...)
	t.Cleanup(cancel)
	return (&Tab{t, ctx, addr}).Another()
}

// Another opens one more tab. All count as visible.
func (b *Tab) Another() *Tab {
	var faults sync.Map
	ctx, cancel := chromedp.NewContext(b.ctx, chromedp.WithListener(func(ev any) {
		if fault := b.fault(ev); fault != "" {
			faults.Store(fault, true)
		}
	}))
	b.t.Cleanup(func() {
		cancel()
		for fault := range faults.Range {
			b.t.Errorf("the browser reports: %s", fault)
		}
	})
	b.must(nil, chromedp.Do(ctx))
	b.must(chromedp.Call(ctx, emulation.SetFocusEmulationEnabled, emulation.SetFocusEmulationEnabledParams{Enabled: true}))
	return &Tab{b.t, ctx, b.addr}
}

func (b *Tab) fault(ev any) string {
	switch ev := ev.(type) {
	case *runtime.EventExceptionThrown:
		return (&chromedp.ExceptionError{ExceptionDetails: ev.ExceptionDetails}).Error()
	case *runtime.EventConsoleAPICalled:
		return "console." + string(ev.Type)
	case *log.EventEntryAdded:
		if ev.Entry.Level == "error" && ev.Entry.Source != "network" { // tests stop servers, and ask for what is refused
			return ev.Entry.Text
		}
	case *network.EventRequestWillBeSent:
		if u := ev.Request.URL; !strings.HasPrefix(u, "https://"+b.addr+"/ui") && !strings.HasPrefix(u, "data:") { // the browser's own icons
			return "a request for " + u
		}
	}
	return ""
}

func (b *Tab) must(_ any, err error) {
	b.t.Helper()
	if err != nil {
		b.t.Fatal(err)
	}
}

func run[T any](b *Tab, a chromedp.Action[T]) (T, error) {
	ctx, cancel := context.WithTimeout(b.ctx, patience)
	defer cancel()
	return chromedp.Run(ctx, a)
}

// Go opens a path.
func (b *Tab) Go(path string) {
	b.t.Helper()
	b.must(run(b, chromedp.Navigate("https://"+b.addr+path)))
}

// LogIn follows the link of 'matriarch ui'.
func (b *Tab) LogIn(code string) {
	b.t.Helper()
	b.Eval(fmt.Sprintf("setTimeout(() => location = %q)", "https://"+b.addr+"/ui/login#"+code))
	b.Sees("Logged in to")
}

// Before runs a script before those of every page.
func (b *Tab) Before(script string) {
	b.must(chromedp.Call(b.ctx, page.AddScriptToEvaluateOnNewDocument, page.AddScriptToEvaluateOnNewDocumentParams{Source: script}))
}

// Eval is the value of an expression or a promise, as text.
func (b *Tab) Eval(js string) string {
	b.t.Helper()
	out, err := run(b, chromedp.Evaluate[string]("Promise.resolve(("+js+")).then(String)", chromedp.EvalAwaitPromise))
	b.must(nil, err)
	return out
}

// Until waits for an expression to be true, across navigations.
func (b *Tab) Until(js string) {
	b.t.Helper()
	for end := time.Now().Add(patience); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		if ok, _ := run(b, chromedp.Evaluate[bool]("document.readyState == 'complete' && !!("+js+")")); ok {
			return
		}
	}
	b.t.Fatalf("never true: %s\n%s", js, b.Eval("document.body.innerText"))
}

// Sees waits for a visible text.
func (b *Tab) Sees(text string) {
	b.t.Helper()
	b.Until(fmt.Sprintf("document.body.innerText.includes(%q)", text))
}

// Keys presses Tab until what has the focus has a label, and then types.
func (b *Tab) Keys(label, keys string) {
	b.t.Helper()
	for range 200 {
		if strings.HasPrefix(b.Eval("(e => (e.labels?.[0] ?? e).innerText)(document.activeElement)"), label) {
			b.must(run(b, chromedp.KeyEvent(keys)))
			return
		}
		b.must(run(b, chromedp.KeyEvent("\t")))
	}
	b.t.Fatalf("the keyboard does not reach %q:\n%s", label, b.Eval("document.body.innerText"))
}

// Look sets the width and the colours: light, dark or forced.
func (b *Tab) Look(width int64, colours string) {
	features := []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: colours}}
	if colours == "forced" {
		features = []*emulation.MediaFeature{{Name: "forced-colors", Value: "active"}}
	}
	b.must(chromedp.Call(b.ctx, emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{Features: features}))
	b.must(run(b, chromedp.EmulateViewport(width, 640)))
}

// Check fails if the page scrolls sideways, a control has no name for screen readers, or axe-core objects. With MATRIARCH_SHOTS it leaves a
// screenshot in that folder.
func (b *Tab) Check(name string) {
	b.t.Helper()
	if dir := os.Getenv("MATRIARCH_SHOTS"); dir != "" {
		png, err := run(b, chromedp.FullScreenshot(100))
		b.must(nil, err)
		b.must(nil, os.WriteFile(filepath.Join(dir, strings.ReplaceAll(name, "/", "_")+".png"), png, 0o644))
	}
	if b.Eval("document.documentElement.scrollWidth > innerWidth") == "true" {
		b.t.Errorf("%s scrolls sideways", name)
	}
	tree, err := chromedp.Call(b.ctx, accessibility.GetFullAXTree, accessibility.GetFullAXTreeParams{})
	b.must(nil, err)
	named := []string{`"link"`, `"button"`, `"textbox"`, `"combobox"`, `"image"`, `"progressbar"`, `"heading"`}
	for _, n := range tree.Nodes {
		if !n.Ignored && n.Role != nil && slices.Contains(named, string(n.Role.Value)) && (n.Name == nil || len(n.Name.Value) <= 2) {
			b.t.Errorf("%s: a %s has no name", name, n.Role.Value)
		}
	}
	script, err := os.ReadFile(axe)
	if err != nil {
		b.t.Logf("%s is not checked by axe-core, which 'make deps' fetches: %v", name, err)
		return
	}
	if b.Eval("typeof axe") == "undefined" {
		b.must(run(b, chromedp.Evaluate[bool](string(script)+";true")))
	}
	const ask = `axe.run({preload: false, resultTypes: ['violations'], rules: {'target-size': {enabled: true}}})
		.then(r => r.violations.map(v => v.id + ': ' + v.nodes[0].html + '\n' + v.nodes[0].failureSummary).join('\n'))`
	if found := b.Eval(ask); found != "" {
		b.t.Errorf("%s: %s", name, found)
	}
}
