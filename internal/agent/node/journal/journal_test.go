package journal_test

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"sauh.dev/sauh/internal/agent/node/journal"
	"sauh.dev/sauh/internal/testutil"
)

func TestStoredFormat(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "missing")
	lists, texts := journal.Journal[[]string]{Dir: dir, Suffix: ".json"}, journal.Journal[string]{Dir: dir}
	testutil.Must(t, errors.Join(
		lists.Of(100).Put([]string{"a"}), lists.OfRun(101, "TOKEN").Put([]string{"b"}),
		texts.Of(102).Put("stopping"), texts.Of(103).Put(""),
	))
	for name, want := range map[string]string{
		"100.json": `["a"]`, "101-TOKEN.json": `["b"]`, "102": "stopping", "103": "",
	} {
		if got, err := os.ReadFile(filepath.Join(dir, name)); err != nil || string(got) != want {
			t.Errorf("%s contains %q, error %v; want %q", name, got, err, want)
		}
	}
	if got, found, err := texts.Of(103).Get(); got != "" || !found || err != nil {
		t.Errorf("an empty record is read as %q, %v, %v", got, found, err)
	}
}

func TestEntriesIgnoresOtherFiles(t *testing.T) {
	j := journal.Journal[string]{Dir: t.TempDir(), Suffix: ".lock"}
	for _, name := range []string{"100.lock", "101-TOKEN.lock", "102.storage", "103", ".104.lock-123", "notes.lock"} {
		testutil.Must(t, os.WriteFile(filepath.Join(j.Dir, name), nil, 0o600))
	}
	if got, want := j.Entries(), []journal.Entry[string]{j.Of(100), j.OfRun(101, "TOKEN")}; !slices.Equal(got, want) {
		t.Errorf("entries %v, want %v", got, want)
	}
}

func TestGetDistinguishesMissingFromDamaged(t *testing.T) {
	e := journal.Journal[[]string]{Dir: t.TempDir()}.Of(100)
	testutil.Must(t, os.WriteFile(e.Path, []byte(`["a", 1]`), 0o600))
	if got, found, err := e.Get(); got != nil || found || err == nil || !strings.Contains(err.Error(), e.Path) {
		t.Errorf("a damaged record is read as %q, %v, %v", got, found, err)
	}
	testutil.Must(t, errors.Join(e.Delete(), e.Delete()))
	if _, found, err := e.Get(); found || err != nil {
		t.Errorf("a deleted record is read as %v, %v", found, err)
	}
}

func TestReplayBacksOffUntilEntryIsGone(t *testing.T) {
	j := journal.Journal[string]{Dir: t.TempDir()}
	synctest.Test(t, func(t *testing.T) {
		testutil.Must(t, j.Of(100).Put(""))
		ctx, cancel := context.WithTimeout(t.Context(), 24500*time.Millisecond)
		defer cancel()
		var log strings.Builder
		var attempts []int
		began := time.Now()
		attempt := func(_ context.Context, e journal.Entry[string]) error {
			second := int(time.Since(began).Seconds())
			attempts = append(attempts, second)
			switch second {
			case 3, 4:
				return journal.ErrPostponed
			case 9: // such as a task that has started, and fails later
				return nil
			case 14:
				time.AfterFunc(5500*time.Millisecond, func() { testutil.Must(t, e.Put("")) })
				return e.Delete()
			}
			return errors.New("no storage")
		}
		journal.Replay(ctx, journal.Policy{
			Interval: time.Second, MaxBackoff: 5 * time.Second, Log: slog.New(slog.NewTextHandler(&log, nil)),
			Warning: "failed",
		}, func() []journal.Job { return j.Jobs(attempt) })
		if want := []int{0, 1, 3, 4, 5, 9, 14, 20, 21, 23}; !slices.Equal(attempts, want) {
			t.Errorf("attempts at %v s, want %v", attempts, want)
		}
		if n := strings.Count(log.String(), "msg=failed vmid=100"); n != 6 {
			t.Errorf("%d warnings, want 6:\n%s", n, &log)
		}
	})
}

func TestReplayExistingMakesOneAttemptAtEachEntry(t *testing.T) {
	j := journal.Journal[string]{Dir: t.TempDir()}
	synctest.Test(t, func(t *testing.T) {
		testutil.Must(t, errors.Join(j.Of(100).Put(""), j.Of(101).Put("")))
		began, attempts := time.Now(), make(chan journal.Entry[string], 10)
		policy := journal.Policy{Interval: time.Second, Log: slog.New(slog.DiscardHandler)}
		j.ReplayExisting(t.Context(), policy, func(_ context.Context, e journal.Entry[string]) error {
			if e.Guest == 100 && time.Since(began) < time.Minute {
				return journal.ErrPostponed
			}
			attempts <- e
			return errors.Join(errors.New("no storage"), j.Of(102).Put(""))
		})
		if len(attempts) != 2 || (<-attempts).Guest != 101 || (<-attempts).Guest != 100 {
			t.Error("want one attempt at guest 101, and then one at guest 100")
		}
	})
}
