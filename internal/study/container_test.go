package study

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/study/result"
	"sauh.dev/sauh/internal/study/testbed"
	"sauh.dev/sauh/internal/testutil"
)

func TestContainerAvailabilityUsesSameFaultScheduleAsVM(t *testing.T) {
	o := labOptions(t)
	o.Only = []string{"recovery-availability", "container-availability"}
	_, specs, err := o.experiments()
	testutil.Must(t, err)
	want := specs[0]
	want.Name, want.Container = "container-availability", true
	if diff := cmp.Diff([]result.Spec{want}, specs[1:]); diff != "" || specs[0].Container {
		t.Errorf("%+v: %s", specs, diff)
	}
}

func TestResumingOldStudyAddsContainerExperiments(t *testing.T) {
	o := labOptions(t)
	old := testutil.Value(os.ReadFile("report/testdata/study.json"))(t)
	testutil.Must(t, os.WriteFile(filepath.Join(o.Out, result.File), old, 0o600))
	before := testutil.Value(result.Load(o.Out))(t)
	o.Quick, o.Runs, o.MemoryMiB = before.Settings.Quick, before.Settings.Runs, before.Settings.MemoryMiB
	all, _, err := List(o)
	testutil.Must(t, err)
	var added []string
	for _, e := range all {
		if was := before.Find(e.Name); was != nil && !cmp.Equal(was, e) {
			t.Errorf("%s has changed: %s", e.Name, cmp.Diff(was, e))
		} else if e.Container {
			added = append(added, e.Name)
		}
	}
	want := []string{
		"container-migration", "container-recovery", "container-availability",
		"container-integrity-migration", "container-integrity-recovery",
	}
	if !slices.Equal(added, want) {
		t.Errorf("a quick run has %v, want %v", added, want)
	}
}

func TestMemoryThatTheAgentReleasesDoesNotHideOverhead(t *testing.T) {
	var trial result.Trial
	recordOverhead(&trial, testbed.Footprint{ServiceBytes: 90 << 20, KernelBytes: 100 << 20},
		testbed.Footprint{HelperBytes: 50 << 20, ServiceBytes: 60 << 20, KernelBytes: 110 << 20}, 5)
	want := map[string]float64{
		result.HelpersMiB: 10, result.ServicesMiB: 0, result.KernelMiB: 2, result.OverheadMiB: 12,
	}
	if diff := cmp.Diff(want, trial.Values); diff != "" {
		t.Error(diff)
	}
}
