package main

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/testutil"
)

func TestBenchmarksContinueWithoutRepeatingAMissedTarget(t *testing.T) {
	h := history{dir: t.TempDir(), revision: "one", isBenchmark: true}
	for _, tt := range []struct {
		name, hang, want string
		named            bool
	}{
		{"the budget ends", "TestB2", "TestA TestAFails TestB1", false},
		{"a has finished", "", "TestB2", false},
		{"all have finished", "", "", false},
		{"a is named", "", "TestAFails", true},
	} {
		areas := []area{fakeArea("a", &tt.hang, "TestA", "TestAFails"), fakeArea("b", &tt.hang, "TestB1", "TestB2")}
		ctx, cancel := context.WithCancelCause(t.Context())
		w := &watcher{cancel: cancel}
		r := newReport(w, io.Discard)
		h.keepFailed = !tt.named
		testutil.Must(t, h.run(ctx, areas, true, r))
		if got := strings.Join(w.ended, " "); got != tt.want || r.ok() {
			t.Fatalf("%s: ran %q and passed: %v; want %q and a failure", tt.name, got, r.ok(), tt.want)
		}
	}
}

func TestContainerBenchmarkRecordsHostThenResultRows(t *testing.T) {
	p := mustPlan(t, repository(t), "bench", "containers")
	t.Chdir(t.TempDir())
	const sauh = `#!/bin/sh
echo '{"rows": [{"workload": "start", "what": "ping", "unit": "ms", "sauh": 900, "hand": 50, "target": "less",
	"stats": {"n": 2, "min": 800, "max": 1000}},
	{"workload": "disk", "what": "read"}]}'; exit 1`
	testutil.Must(t, os.Mkdir("bin", 0o755))
	testutil.Must(t, os.WriteFile(filepath.Join("bin", "sauh"), []byte(sauh), 0o755))
	h := history{dir: "out", revision: "one", isBenchmark: true}
	testutil.Must(t, h.run(t.Context(), p.areas, false, newReport(io.Discard, io.Discard)))
	host, got, _ := strings.Cut(string(testutil.Value(os.ReadFile(h.path("containers", ".figures")))(t)), "\n")
	want := `{"name":"containers/start/ping","value":900,"unit":"ms","baseline":50,` +
		`"target":"less","missed":true,"statistic":"median","n":2,"min":800,"max":1000}
{"name":"containers/disk/read","value":0,"missed":true,"statistic":"median","unmeasured":true}
`
	if rec := h.read("containers"); !strings.Contains(host, `"commit":"one"`) || got != want || rec.Outcome != failed {
		t.Errorf("got %+v and the lines\n%s\n%swant a failure, a host and\n%s", rec, host, got, want)
	}
}
