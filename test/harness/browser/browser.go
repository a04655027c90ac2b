// Package browser drives a real Chromium for the tests of the web page in test/page and test/e2e. The browser cannot
// connect to any other machine.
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
	"github.com/stretchr/testify/require"
)

const timeout = 2 * time.Minute

// axe is the path at which deploy/deps.sh installs axe-core, relative to a subdirectory of test/.
const axe = "../../.cache/axe.min.js"

// Tab is a browser tab. The test fails if the page throws an exception, writes to the console, violates the content
// security policy, or sends a request to another server.
type Tab struct {
	t    *testing.T
	ctx  context.Context
	addr string
}

// RequireChromium returns the path of Chromium. It skips the test if Chromium is not installed, or in -short mode.
func RequireChromium(t *testing.T) (path string) {
	path, err := exec.LookPath("chromium")
	if err != nil || testing.Short() {
		t.Skip("this test needs Chromium ('make deps'), and does not run with -short")
	}
	return path
}

// Open starts a browser that trusts the key of the server at addr, and no other.
func Open(t *testing.T, addr string) *Tab {
	path := RequireChromium(t)
	conn, err := tls.Dial("tcp", addr, &tls.Config{InsecureSkipVerify: true})
	require.NoError(t, err)
	key := sha256.Sum256(conn.ConnectionState().PeerCertificates[0].RawSubjectPublicKeyInfo)
	_ = conn.Close()
	ctx, cancel := chromedp.NewExecAllocator(context.Background(), append(chromedp.DefaultExecAllocatorOptions[:],
		chromedp.ExecPath(path), chromedp.DisableGPU, chromedp.WSURLReadTimeout(timeout),
		// The sandbox refuses root, and needs user namespaces that many hosts deny. Only local test pages are loaded.
		chromedp.NoSandbox,
		chromedp.Flag("disable-quic", true),
		chromedp.Flag("disable-component-update", true),
		chromedp.Flag("no-proxy-server", true),
		chromedp.Flag("host-resolver-rules", "MAP * ~NOTFOUND, EXCLUDE 127.*"),
		chromedp.Flag("ignore-certificate-errors-spki-list", base64.StdEncoding.EncodeToString(key[:])),
	)...)
	t.Cleanup(cancel)
	return (&Tab{t, ctx, addr}).NewTab()
}

// NewTab opens another tab in the same browser. Every tab behaves as if it were visible and focused.
func (b *Tab) NewTab() *Tab {
	var faults sync.Map
	ctx, cancel := chromedp.NewContext(b.ctx, chromedp.WithListener(func(ev any) {
		if fault := b.describeFault(ev); fault != "" {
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
	b.must(chromedp.Call(ctx, emulation.SetFocusEmulationEnabled,
		emulation.SetFocusEmulationEnabledParams{Enabled: true}))
	return &Tab{b.t, ctx, b.addr}
}

func (b *Tab) describeFault(ev any) string {
	switch ev := ev.(type) {
	case *runtime.EventExceptionThrown:
		return (&chromedp.ExceptionError{ExceptionDetails: ev.ExceptionDetails}).Error()
	case *runtime.EventConsoleAPICalled:
		return "console." + string(ev.Type)
	case *log.EventEntryAdded:
		// Network errors are expected, because tests stop servers and send requests that are refused.
		if ev.Entry.Level == "error" && ev.Entry.Source != "network" {
			return ev.Entry.Text
		}
	case *network.EventRequestWillBeSent:
		// The browser loads its own icons from data: URLs.
		if u := ev.Request.URL; !strings.HasPrefix(u, "https://"+b.addr+"/ui") && !strings.HasPrefix(u, "data:") {
			return "a request for " + u
		}
	}
	return ""
}

func (b *Tab) must(_ any, err error) {
	b.t.Helper()
	require.NoError(b.t, err)
}

func run[T any](b *Tab, a chromedp.Action[T]) (T, error) {
	ctx, cancel := context.WithTimeout(b.ctx, timeout)
	defer cancel()
	return chromedp.Run(ctx, a)
}

// Navigate loads the page with the given path.
func (b *Tab) Navigate(path string) {
	b.t.Helper()
	b.must(run(b, chromedp.Navigate("https://"+b.addr+path)))
}

// LogIn logs in with a login code, by opening the link that 'matriarch ui' would print.
func (b *Tab) LogIn(code string) {
	b.t.Helper()
	b.Eval(fmt.Sprintf("setTimeout(() => location = %q)", "https://"+b.addr+"/ui/login#"+code))
	b.WaitForText("Logged in to")
}

// AddInitScript registers a script that runs on every new page, before the page's own scripts.
func (b *Tab) AddInitScript(script string) {
	b.must(chromedp.Call(b.ctx, page.AddScriptToEvaluateOnNewDocument,
		page.AddScriptToEvaluateOnNewDocumentParams{Source: script}))
}

// DisableScripts turns JavaScript off for the pages that the tab loads from now on. Eval still works.
func (b *Tab) DisableScripts() {
	b.must(chromedp.Call(b.ctx, emulation.SetScriptExecutionDisabled,
		emulation.SetScriptExecutionDisabledParams{Value: true}))
}

// Eval evaluates a JavaScript expression, awaits it if it is a promise, and returns the value as text.
func (b *Tab) Eval(js string) string {
	b.t.Helper()
	out, err := run(b, chromedp.Evaluate[string]("Promise.resolve(("+js+")).then(String)", chromedp.EvalAwaitPromise))
	b.must(nil, err)
	return out
}

// WaitUntil waits until a JavaScript expression is true, even if the tab loads another page in the meantime.
func (b *Tab) WaitUntil(js string) {
	b.t.Helper()
	for end := time.Now().Add(timeout); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		if ok, _ := run(b, chromedp.Evaluate[bool]("document.readyState == 'complete' && !!("+js+")")); ok {
			return
		}
	}
	b.t.Fatalf("timed out waiting for %s\n%s", js, b.Eval("document.body.innerText"))
}

// WaitForText waits until the page shows the given text.
func (b *Tab) WaitForText(text string) {
	b.t.Helper()
	b.WaitUntil(fmt.Sprintf("document.body.innerText.includes(%q)", text))
}

// FocusAndType presses the Tab key until the focused element's label begins with the given label, and then types the
// keys.
func (b *Tab) FocusAndType(label, keys string) {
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

// SetAppearance sets the width of the viewport, and the colour scheme: light, dark or forced.
func (b *Tab) SetAppearance(width int64, colours string) {
	features := []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: colours}}
	if colours == "forced" {
		features = []*emulation.MediaFeature{{Name: "forced-colors", Value: "active"}}
	}
	b.must(chromedp.Call(b.ctx, emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{Features: features}))
	b.must(run(b, chromedp.EmulateViewport(width, 640)))
}

// CheckAccessibility fails the test if the page scrolls horizontally, if a control has no name for screen readers, or
// if axe-core finds a violation. If MATRIARCH_SHOTS names a directory, it saves a screenshot there.
func (b *Tab) CheckAccessibility(name string) {
	b.t.Helper()
	tree, err := chromedp.Call(b.ctx, accessibility.GetFullAXTree, accessibility.GetFullAXTreeParams{})
	b.must(nil, err)
	named := []string{`"link"`, `"button"`, `"textbox"`, `"combobox"`, `"image"`, `"progressbar"`, `"heading"`}
	for _, n := range tree.Nodes {
		if !n.Ignored && n.Role != nil && slices.Contains(named, string(n.Role.Value)) &&
			(n.Name == nil || len(n.Name.Value) <= 2) {
			b.t.Errorf("%s: a %s has no name", name, n.Role.Value)
		}
	}
	b.checkAppearance(name, "rules: {'target-size': {enabled: true}}")
}

// CheckColours repeats the checks of CheckAccessibility that another colour scheme can affect.
func (b *Tab) CheckColours(name string) {
	b.t.Helper()
	b.checkAppearance(name, "runOnly: ['color-contrast', 'link-in-text-block']")
}

// checkAppearance saves the screenshot, checks the page's width, and runs the rules of axe-core that axeOptions select.
func (b *Tab) checkAppearance(name, axeOptions string) {
	b.t.Helper()
	if dir := os.Getenv("MATRIARCH_SHOTS"); dir != "" {
		png, err := run(b, chromedp.FullScreenshot(100))
		b.must(nil, err)
		b.must(nil, os.WriteFile(filepath.Join(dir, strings.ReplaceAll(name, "/", "_")+".png"), png, 0o644))
	}
	if b.Eval("document.documentElement.scrollWidth > innerWidth") == "true" {
		b.t.Errorf("%s scrolls sideways", name)
	}
	script, err := os.ReadFile(axe)
	if err != nil {
		b.t.Run("axe-core", func(t *testing.T) { t.Skip("this check needs axe-core ('make deps'):", err) })
		return
	}
	if b.Eval("typeof axe") == "undefined" {
		b.must(run(b, chromedp.Evaluate[bool](string(script)+";true")))
	}
	const runAxe = `axe.run({preload: false, resultTypes: ['violations'], %s})
		.then(r => r.violations.map(v => v.id + ': ' + v.nodes[0].html + '\n' + v.nodes[0].failureSummary).join('\n'))`
	if found := b.Eval(fmt.Sprintf(runAxe, axeOptions)); found != "" {
		b.t.Errorf("%s: %s", name, found)
	}
}
