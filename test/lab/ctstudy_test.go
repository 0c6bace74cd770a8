//go:build room

package labtest

import (
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/lab"
	"sauh.dev/sauh/internal/lab/provision"
	"sauh.dev/sauh/internal/study/preset"
	"sauh.dev/sauh/internal/study/result"
	"sauh.dev/sauh/internal/testutil"
)

func skipWithoutLXC(t *testing.T) {
	t.Helper()
	if err := provision.CheckContainers(); err != nil {
		t.Skip(err)
	}
}

// The targets are left to `make bench`, because they need an idle machine.
func TestContainerBenchmarkMeasuresEveryRow(t *testing.T) {
	skipWithoutLXC(t)
	_, argv := labStudy(t, t.TempDir(), "--runs", "1", "--output", "json")
	text, _ := runStudy(t, "", nil, slices.Replace(argv, 1, 3, "bench", "containers")...)
	var r preset.BenchResult
	if err := json.Unmarshal([]byte(text[strings.LastIndex(text, "\n{\n")+1:]), &r); err != nil || len(r.Rows) == 0 || r.Failures != nil {
		t.Fatalf("%v:\n%s", err, text)
	}
	for _, row := range r.Rows {
		compared := row.Workload == "start" || row.Workload == "disk"
		growth := row.What == "in the kernel" || row.What == "in the node's other processes"
		if row.Sauh == nil || *row.Sauh <= 0 && !growth || compared && (row.Hand == nil || *row.Hand <= 0) {
			t.Errorf("%s, %s is not measured:\n%s", row.Workload, row.What, text)
		}
	}
}

func TestContainerStudyInTheLab(t *testing.T) {
	skipWithoutLXC(t)
	out := t.TempDir()
	_, argv := labStudy(t, out, "--quick", "--only", "container", "--storage", "dir")
	if text, code := runStudy(t, "", nil, argv...); code != 0 || !strings.Contains(text, "does not apply to containers") {
		t.Fatalf("exit status %d:\n%s", code, text)
	}
	s := testutil.Value(result.Load(out))(t)
	mustHaveMeasured(t, s, "container-migration", result.RestartDowntimeMS, result.TotalMS, result.Acknowledged)
	mustHaveMeasured(t, s, "container-recovery", result.RecoveryS, result.BootS, result.Writers, result.Acknowledged)
	mustHaveMeasured(t, s, "container-availability", result.UptimePct, result.RestartDowntimeMS, result.RecoveryS)
	mustHaveMeasured(t, s, "container-integrity-migration", result.IntegrityAcknowledged)
	mustHaveMeasured(t, s, "container-integrity-recovery", result.IntegrityAcknowledged, result.RecoveryS)
	if c := s.Verdicts()[0].Criteria; c[1].Outcome != result.NotMeasured || c[3].Outcome != result.Met {
		t.Errorf("the criteria are %+v", c)
	}
	if page := testutil.Value(os.ReadFile(filepath.Join(out, "report.html")))(t); !strings.Contains(string(page), "How does a container compare") {
		t.Error("the report has no section on containers")
	}
}

func TestContainerStudyOnAClusterSkipsOrRunsAndLeavesNothing(t *testing.T) {
	skipWithoutLXC(t)
	u := newUpLab(t, "ctstudy")
	u.up("")
	inRoom := u.logInFromRoom()
	out, fenceFile := t.TempDir(), filepath.Join(t.TempDir(), "fence.cfg")
	u.lab("exec n1 -- sauh ha fence file >" + fenceFile)
	nodes := testutil.Value(testutil.Value(lab.Open(t.Context(), u.name))(t).Status(t.Context()))(t).Nodes
	study := func() string {
		t.Helper()
		text, code := runStudy(t, nodes[1].BMC.Password+"\n", nil, append(inRoom, strings.Fields("study run --cluster --address 10.10.1.200/24 "+
			"--runs 1 --only container-migration,container-recovery,container-integrity --faults bmc --node n2 --yes "+
			"--fence-config "+fenceFile+
			" --out "+out+" --guest-binary "+testutil.Value(binary("SAUH_GUEST_BIN", "sauh-guest"))(t))...)...)
		if code != 0 {
			t.Fatalf("exit status %d:\n%s", code, text)
		}
		return text
	}
	u.lab("exec n1 -- sauh storage set nas --content images,import,vztmpl")
	if text := study(); !strings.Contains(text, "container-migration skipped: storage nas does not hold containers") {
		t.Errorf("without rootdir:\n%s", text)
	}
	u.lab("exec n1 -- sauh storage set nas --content images,import,vztmpl,rootdir")
	study()
	s := testutil.Value(result.Load(out))(t)
	mustHaveMeasured(t, s, "container-migration", result.RestartDowntimeMS, result.Acknowledged)
	mustHaveMeasured(t, s, "container-recovery", result.RecoveryS, result.Acknowledged)
	if loss := s.Verdicts()[0].Loss(); loss.Outcome != result.Met || len(loss.Workloads) != 2 {
		t.Errorf("the verdict on data loss is %+v", loss)
	}
	for _, list := range []string{"ct list", "ha status", "storage content nas"} {
		if text := u.lab("exec n1 -- sauh " + list); strings.Contains(text, "9000") || strings.Contains(text, "sauh-study") {
			t.Errorf("the study left something:\n%s", text)
		}
	}
}

func TestContainerOfMakeUpMigratesAndIsRestored(t *testing.T) {
	skipWithoutLXC(t)
	u := newUpLab(t, "ct")
	u.up("")
	if got := u.find(`CT +(.*)`); got != "140 (probe-ct), a container, is on n1 under HA, at 10.10.1.140" {
		t.Errorf("the summary has the container %s", got)
	}
	if name := u.lab("exec n1 -- sauh ct exec 140 -- hostname"); name != "probe-ct\n" {
		t.Errorf("its hostname is %q", name)
	}
	u.lab("exec n1 -- sauh ct migrate 140 --to n3 --restart")
	u.awaitGuest(140, "n3")
	u.lab("power n3 off")
	u.awaitGuest(140, "n1", "n2")
	u.lab("exec n1 -- sauh ha remove ct:140")
	u.lab("exec n1 -- sauh ct stop 140")
	u.up("")
	u.awaitGuest(140, "n1", "n2")
	if list := u.lab("exec n1 -- sauh ct list"); strings.Count(list, "probe-ct") != 1 {
		t.Errorf("the containers are\n%s", list)
	}
	u.down()
}
