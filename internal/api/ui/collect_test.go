package ui

import (
	"context"
	"log/slog"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/internal/view"
)

func TestFetchCacheHandlesHangsAndPanics(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := fetchCache[int]{interval: time.Second, timeout: time.Second}
		get := func(ask func(context.Context) (int, error)) fetchResult[int] {
			time.Sleep(time.Second)
			ctx, cancel := context.WithTimeout(t.Context(), collectTimeout)
			defer cancel()
			return c.get(ctx, time.Now(), "leader", ask)
		}
		hang := func(ctx context.Context) (int, error) { <-ctx.Done(); return 0, ctx.Err() }
		get(func(context.Context) (int, error) { return 7, nil })
		if a := get(hang); a.value != 7 || time.Since(a.at) != time.Second+collectTimeout {
			t.Errorf("while the leader is slow: %+v, want the last answer with its age", a)
		}
		a := get(hang)
		require.ErrorIs(t, a.err, context.DeadlineExceeded, "while the leader hangs")
		a = get(func(context.Context) (int, error) { panic("bug") })
		require.Error(t, a.err, "a panic in the fetch was not returned as an error")
	})
}

func TestPageIsRefusedWithoutRenderSlot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, w := New(Config{}), httptest.NewRecorder()
		for range maxRendering {
			s.renderSlots <- struct{}{}
		}
		s.renderMessage(w, &pageData{r: httptest.NewRequest("GET", "/ui", nil)}, 200, "", "")
		if w.Code != 503 {
			t.Errorf("status %d", w.Code)
		}
	})
}

func TestOneViewerCannotTakeAllRenderSlots(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, finish := New(Config{Log: slog.New(slog.DiscardHandler)}), make(chan struct{})
		defer close(finish)
		var rendering atomic.Int32
		render := func(name string) {
			p := &pageData{r: httptest.NewRequest("GET", "/ui", nil), Who: &visitor{Name: name}}
			s.render(httptest.NewRecorder(), p, 200, "message", func(*pageData) {
				rendering.Add(1)
				<-finish
			})
		}
		for range 100 {
			go render("viewer")
		}
		synctest.Wait()
		go render("operator")
		synctest.Wait()
		if rendering.Load() != 2+1 {
			t.Errorf("%d pages are being rendered, want 2 of the viewer and 1 of the operator", rendering.Load())
		}
	})
}

func TestChartOmitsUnknownSamples(t *testing.T) {
	var l lagHistory
	for _, lag := range append(make([]*int64, 2*maxSamples), new(int64(0)), new(int64(2<<20)), nil, new(int64(1<<20))) {
		l.sample([]view.Member{{ID: "a", ReplayLag: lag}})
	}
	got, want := *l.chart("a"), chart{"M116 28h1L117 2h1M119 15h1", "2.0 MB"}
	if got != want || len(l.byNode["a"]) != maxSamples {
		t.Errorf("%v of %d samples, want %v", got, len(l.byNode["a"]), want)
	}
}
