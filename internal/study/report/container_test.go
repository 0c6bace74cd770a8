package report

import (
	"strings"
	"testing"

	"sauh.dev/sauh/internal/study/result"
	"sauh.dev/sauh/internal/testutil/golden"
)

// withContainers adds invented container experiments to the example.
func withContainers(t *testing.T) *result.Study {
	s := example(t)
	add := func(name string, spec result.Spec, trial result.Trial) {
		spec.Name, spec.Container, spec.Runs = "container-"+name, true, 1
		s.Experiments = append(s.Experiments, &result.Experiment{Spec: spec, Trials: []result.Trial{trial}})
	}
	type values = map[string]float64
	migration, schedule := s.Find("migration-stress").Spec, s.Find("recovery-availability")
	migration.Kind = result.Migration
	add("migration", migration, result.Trial{
		Values: values{result.RestartDowntimeMS: 1500, result.TotalMS: 2000, result.Acknowledged: 50},
	})
	add("storage-zfs-recovery", s.Find("storage-zfs-recovery").Spec, result.Trial{
		Values: values{result.RecoveryS: 4, result.Acknowledged: 100, result.Lost: 30},
	})
	add("availability", schedule.Spec, result.Trial{
		Values: values{result.UptimePct: 90, result.OutageS: 6}, Events: schedule.Trials[0].Events,
		Series: map[string][]result.Point{result.GuestSeries: {{0, 1}, {15, 0}, {21, 1}, {60, 1}}},
	})
	add("start", result.Spec{Kind: result.Start, Baseline: true, Storage: "dir"}, result.Trial{
		Values: values{result.StartMS: 700, result.Bare(result.StartMS): 100},
	})
	add("memory", result.Spec{Kind: result.Overhead, Storage: "dir"}, result.Trial{
		Values: values{result.OverheadMiB: 10},
	})
	return s
}

func containerAnswer(s *result.Study) string {
	return strings.Join(newDocument(s).container(s.Select(isContainer)).answer, "\n") + "\n"
}

func TestContainerConclusionMatchesGoldenFile(t *testing.T) {
	s := withContainers(t)
	english := containerAnswer(s)
	s.Language = "id"
	golden.Check(t, "testdata/containers.txt", english+"\n"+containerAnswer(s))
}

func TestContainerResultsDoNotChangeVMConclusions(t *testing.T) {
	with := answers(withContainers(t))
	for line := range strings.Lines(answers(example(t))) {
		if !strings.Contains(with, line) {
			t.Errorf("the report no longer contains %q", line)
		}
	}
}

func TestVerdictNotesDowntimeLimitExcludesContainers(t *testing.T) {
	const want = "the 1 s criterion for live migration does not apply to it; in 1 migration, it was down for up to " +
		"1,500 ms"
	if caption := newDocument(withContainers(t)).sections[0].blocks[0].text; !strings.Contains(caption, want) {
		t.Errorf("got %q", caption)
	}
}

func TestVMWithDifferentFaultScheduleIsNotCompared(t *testing.T) {
	s := withContainers(t)
	vm := &s.Find("recovery-availability").Trials[0]
	vm.Events = vm.Events[:1]
	if got := containerAnswer(s); !strings.Contains(got, "No VM was measured under the same schedule") {
		t.Errorf("got %q", got)
	}
}

func TestAnyContainerExperimentHasAReport(t *testing.T) {
	whole := withContainers(t)
	mustBeSound(t, "everything", whole)
	for _, e := range whole.Select(isContainer) {
		for _, trials := range [][]result.Trial{e.Trials, nil, {{Error: "x"}}, {{Values: e.Trials[0].Values}}} {
			s := *whole
			s.Experiments = []*result.Experiment{{Spec: e.Spec, Trials: trials}}
			mustBeSound(t, e.Name, &s)
		}
	}
}

func TestThePublishedAvailabilityIsCitedAsUnchecked(t *testing.T) {
	const paper = " Prapanca (2024), “Simulasi implementasi high availability server menggunakan Ceph pada Proxmox”, " +
		"JINACS 6(1), 27–34. "
	mustShowEverywhere(t, withContainers(t),
		"attributed to Febriansyah and"+paper+"These figures were not checked against the paper.",
		"disebut berasal dari Febriansyah dan"+paper+"Angka tersebut belum dicocokkan dengan makalah aslinya.")
}
