package daemons

import (
	"context"
	"os"
	"path/filepath"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/ceph"
	"sauh.dev/sauh/internal/testutil"
)

func TestCompleteCrashReportsArePostedOnce(t *testing.T) {
	k, _ := keeper(t)
	for name, text := range map[string]string{
		"osd/meta": `{"entity_name": "osd.0"}`, "osd/done": "",
		"harmless/meta": `{"backtrace": ["no attribute 'NOTIFY_TYPES'"]}`, "harmless/done": "",
		"truncated/meta": `{"ent`, "truncated/done": "",
		"unfinished/meta": `{}`,
	} {
		file := filepath.Join(k.lib, "crash", name)
		testutil.Must(t, os.MkdirAll(filepath.Dir(file), 0o700))
		testutil.Must(t, os.WriteFile(file, []byte(text), 0o600))
	}
	k.ask = func(context.Context, ...string) ([]byte, error) { return nil, ceph.ErrSilent }
	testutil.WantErrorWith(t, k.PostCrashes(t.Context()), ceph.ErrSilent, "crash/osd")

	var posted []string
	k.ask = func(_ context.Context, command ...string) ([]byte, error) {
		report, err := os.ReadFile(command[len(command)-1])
		posted = append(posted, string(report))
		return nil, err
	}
	for range 2 {
		testutil.Must(t, k.PostCrashes(t.Context()))
	}
	var left []string
	for _, e := range testutil.Value(os.ReadDir(filepath.Join(k.lib, "crash")))(t) {
		left = append(left, e.Name())
	}
	want := [][]string{{`{"entity_name": "osd.0"}`}, {"posted", "unfinished"}}
	if diff := cmp.Diff(want, [][]string{posted, left}); diff != "" {
		t.Errorf("posted and left (-want +got):\n%s", diff)
	}
}
