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

// The distinguishing fields of the reports that each start of the manager of Ceph 18.2.7 writes on Debian 13.
const (
	missingAttribute = `{"process_name": "ceph-mgr", "backtrace": [], "mgr_module": "volumes",
		"mgr_module_caller": "PyModule::load_subclass_of", "mgr_python_exception": "AttributeError"}`
	failedImport = `{"process_name": "ceph-mgr",
		"backtrace": ["  File \"/usr/share/ceph/mgr/restful/__init__.py\", line 1, in <module>\n    from .module import Module"],
		"mgr_module": "restful", "mgr_module_caller": "PyModule::load_subclass_of", "mgr_python_exception": "ImportError"}`
)

func TestCompleteCrashReportsArePostedOnce(t *testing.T) {
	const runningModule = `{"process_name": "ceph-mgr", "mgr_module": "devicehealth",
		"mgr_module_caller": "PyModuleRunner::serve", "mgr_python_exception": "AttributeError"}`
	k, _ := newSupervisor(t)
	for name, text := range map[string]string{
		"osd/meta": `{"entity_name": "osd.0"}`, "osd/done": "",
		"running/meta": runningModule, "running/done": "",
		"attribute/meta": missingAttribute, "attribute/done": "",
		"import/meta": failedImport, "import/done": "",
		"truncated/meta": `{"ent`, "truncated/done": "",
		"unfinished/meta": `{}`,
	} {
		file := filepath.Join(k.lib, "crash", name)
		testutil.Must(t, os.MkdirAll(filepath.Dir(file), 0o700))
		testutil.Must(t, os.WriteFile(file, []byte(text), 0o600))
	}
	k.ask = func(context.Context, ...string) ([]byte, error) { return nil, ceph.ErrUnresponsive }
	testutil.WantErrorWith(t, k.PostCrashes(t.Context()), ceph.ErrUnresponsive, "crash/osd")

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
	want := [][]string{{`{"entity_name": "osd.0"}`, runningModule}, {"posted", "unfinished"}}
	if diff := cmp.Diff(want, [][]string{posted, left}); diff != "" {
		t.Errorf("posted and left (-want +got):\n%s", diff)
	}
}
