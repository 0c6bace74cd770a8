//go:build lab

package labtest

import (
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/lab"
	"sauh.dev/sauh/internal/lab/provision"
	"sauh.dev/sauh/internal/study/result"
	"sauh.dev/sauh/internal/testutil"
)

func skipWithoutLXC(t *testing.T) {
	t.Helper()
	if err := provision.CheckContainers(); err != nil {
		t.Skip(err)
	}
}

func TestContainerStudyOnAClusterSkipsOrRunsAndLeavesNothing(t *testing.T) {
	skipWithoutLXC(t)
	u := newUpLab(t, "ctstudy")
	u.up("")
	inLab := u.logInFromLab()
	out, fenceFile := t.TempDir(), filepath.Join(t.TempDir(), "fence.cfg")
	u.lab("exec n1 -- sauh ha fence file >" + fenceFile)
	nodes := testutil.Value(testutil.Value(lab.Open(t.Context(), u.name))(t).Status(t.Context()))(t).Nodes
	study := func() string {
		t.Helper()
		text, code := runStudy(t, nodes[1].BMC.Password+
			"\n", nil, append(inLab, strings.Fields("study run --cluster --address 10.10.1.200/24 "+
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
		if text := u.lab("exec n1 -- sauh " + list); strings.Contains(text, "9000") ||
			strings.Contains(text, "sauh-study") {
			t.Errorf("the study left resources behind:\n%s", text)
		}
	}
}
