//go:build lab

package labtest

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/lab"
	"sauh.dev/sauh/internal/study/result"
	"sauh.dev/sauh/internal/testutil"
)

// runStudy runs a command line and calls onLine for each line of its progress. interrupt is Ctrl-C on its terminal.
func runStudy(
	t *testing.T, stdin string, onLine func(line string, interrupt func()), argv ...string,
) (text string, code int) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), argv[0], argv[1:]...)
	var stdout, stderr bytes.Buffer
	cmd.Stdin, cmd.Stdout, cmd.SysProcAttr = strings.NewReader(stdin), &stdout, &syscall.SysProcAttr{Setpgid: true}
	progress := testutil.Value(cmd.StderrPipe())(t)
	testutil.Must(t, cmd.Start())
	interrupted := false
	for lines := bufio.NewScanner(progress); lines.Scan(); {
		t.Log(lines.Text())
		stderr.WriteString(lines.Text() + "\n")
		if onLine != nil && !interrupted {
			onLine(lines.Text(), func() { interrupted = true; _ = syscall.Kill(-cmd.Process.Pid, syscall.SIGINT) })
		}
	}
	if err := cmd.Wait(); err != nil && !errors.As(err, new(*exec.ExitError)) {
		t.Fatal(err)
	}
	return stderr.String() + stdout.String(), cmd.ProcessState.ExitCode()
}

// labStudy is the command line of a study in a lab of its own.
func labStudy(t *testing.T, out string, flags ...string) (name string, argv []string) {
	overlap(t)
	name = fmt.Sprintf("%s%d-%s", labPrefix, os.Getpid(), unique("study"))
	t.Cleanup(func() { _, _ = lab.Down(context.Background(), name, false) })
	sauh, guest := testutil.Value(binary("SAUH_BIN", "sauh"))(t),
		testutil.Value(binary("SAUH_GUEST_BIN", "sauh-guest"))(t)
	return name, append([]string{sauh, "study", "run", "--name", name, "--guest-binary", guest, "--out", out}, flags...)
}

// mustHaveMeasured checks that an experiment of `sauh study` is complete, with a positive median of each metric.
func mustHaveMeasured(t *testing.T, s *result.Study, name string, metrics ...string) *result.Experiment {
	t.Helper()
	e := s.Find(name)
	if e == nil || e.Status() != result.Done {
		t.Fatalf("%s is not complete: %+v", name, e)
	}
	for _, m := range metrics {
		if e.Stats(m).Median <= 0 {
			t.Errorf("%s: %s is %+v", name, m, e.Stats(m))
		}
	}
	return e
}

func TestAStudyIsInterruptedResumedAndReported(t *testing.T) {
	out := t.TempDir()
	name, argv := labStudy(t, out, "--only", "migration-baseline-unencrypted,migration-video,quorum-isolated",
		"--runs", "2", "--lang", "id")
	text, code := runStudy(t, "", func(line string, interrupt func()) {
		if strings.Contains(line, "1 of 2") && strings.Contains(line, "lost frames") {
			interrupt()
		}
	}, argv...)
	if code == 0 || !strings.Contains(text, "resumes the study") {
		t.Fatalf("exit status %d after the interrupt:\n%s", code, text)
	}
	if _, err := lab.Open(t.Context(), name); err == nil {
		t.Error("the lab is still running")
	}
	before := testutil.Value(result.Load(out))(t).Find("migration-video").Trials[0]
	if text, code = runStudy(t, "", nil, argv...); code != 0 {
		t.Fatalf("exit status %d:\n%s", code, text)
	}
	s := testutil.Value(result.Load(out))(t)
	mustHaveMeasured(t, s, "migration-baseline-unencrypted", result.DowntimeMS, result.QMPDowntimeMS,
		result.TunedTotalMS)
	video := mustHaveMeasured(t, s, "migration-video", result.Frames, result.FirstCopyMS, result.SourceCPUPct,
		result.TargetMiB, result.PingDuringMS)
	isolated := mustHaveMeasured(t, s, "quorum-isolated", result.RecoveryS, result.FencingS, result.ReadOnlyS,
		result.Acknowledged)
	if s.Resumed != 1 || !video.Trials[0].Begin.Equal(before.Begin) {
		t.Errorf("resumed %d times, and the first trial began at %v instead of %v",
			s.Resumed, video.Trials[0].Begin, before.Begin)
	}
	if writers := isolated.Stats(result.Writers); writers.Max != 1 || isolated.Trials[0].FencedBy != "lease" {
		t.Errorf("%+v writers, fenced by %q", writers, isolated.Trials[0].FencedBy)
	}
	for _, file := range []string{
		"report.html", "report.pdf", "report.docx", "slides.pptx", "summary.json", "csv/values.csv",
		"logs/n1/sauh-agent.log",
	} {
		if info, err := os.Stat(filepath.Join(out, file)); err != nil || info.Size() == 0 {
			t.Errorf("%s: %v", file, err)
		}
	}
}

// logInFromLab logs in on the lab's management network, and returns the command line that runs sauh there.
func (u *upLab) logInFromLab() []string {
	t := u.t
	t.Helper()
	inLab := []string{
		"env", "XDG_CONFIG_HOME=" + t.TempDir(), u.sauh, "lab", "--name", u.name, "exec", "room", "--", u.sauh,
	}
	fingerprint := strings.TrimSpace(u.lab(`exec n1 -- sh -c "openssl s_client -connect 10.10.1.1:8006 </dev/null ` +
		`2>/dev/null | openssl x509 -noout -fingerprint -sha256 | cut -d= -f2"`))
	if text, code := runStudy(t, u.password+"\n", nil, append(inLab, "login", "https://10.10.1.1:8006",
		"--user", "admin@pve", "--fingerprint", fingerprint)...); code != 0 {
		t.Fatal(text)
	}
	return inLab
}

// The study runs on the lab's management network, where it has the API and the BMCs and nothing else.
func TestAStudyUsesAClusterThroughItsAPIAndBMCsAndLeavesNothing(t *testing.T) {
	u := newUpLab(t, "study")
	u.up("--storage zfs")
	u.lab("exec n1 -- sauh vm migrate 100 --to n3 --online")
	l := testutil.Value(lab.Open(t.Context(), u.name))(t)
	nodes := testutil.Value(l.Status(t.Context()))(t).Nodes
	inLab := u.logInFromLab()
	out, fenceFile := t.TempDir(), filepath.Join(t.TempDir(), "fence.cfg")
	u.lab("exec n1 -- sauh ha fence file >" + fenceFile)
	study := func(stdin string, onLine func(string, func()), flags string) (string, int) {
		flags = strings.Replace(flags, "--faults", "--fence-config "+fenceFile+" --faults", 1)
		return runStudy(t, stdin, onLine,
			append(inLab,
				strings.Fields("study run --cluster --address 10.10.1.200/24 --runs 1 --memory 256 --out "+out+
					" --guest-binary "+testutil.Value(binary("SAUH_GUEST_BIN", "sauh-guest"))(t)+" "+flags)...)...)
	}
	inventory := func() (all string) {
		for _, n := range nodes {
			for _, storage := range []string{"nas", "tank"} {
				var volumes []struct{ Volid string }
				testutil.Must(t,
					json.Unmarshal([]byte(u.lab("exec "+n.Node+" -- sauh storage content "+storage+" --output json")),
						&volumes))
				all += fmt.Sprintln(volumes)
			}
		}
		return all + u.lab("exec n1 -- sauh vm list") + u.lab("exec n1 -- sauh ha status") +
			u.lab("exec n1 -- sauh replication list")
	}
	mustBeClean := func() {
		t.Helper()
		if all := inventory(); strings.Contains(all, "9000") || strings.Contains(all, "sauh-study") {
			t.Fatalf("the study left resources behind:\n%s", all)
		}
		for _, n := range testutil.Value(l.Status(t.Context()))(t).Nodes {
			if n.Power != lab.StateOn {
				t.Fatalf("%s is %s", n.Node, n.Power)
			}
		}
	}
	password := nodes[1].BMC.Password + "\n"
	for _, c := range []struct{ stdin, flags, want string }{
		{
			nodes[2].BMC.Password + "\nno\n", "--only recovery-power --faults bmc --node n3",
			"100 probe-zfs on n3 (HA-managed)",
		},
		{password, "--only recovery-power --faults bmc --node n2", "require a confirmation"},
		{"wrong\nyes\n", "--only recovery-power --faults bmc --node n2", "check the password"},
		{"", "--only migration-idle --address 10.10.1.100/24", "is in use"},
	} {
		if text, code := study(c.stdin, nil, c.flags); code == 0 || !strings.Contains(text, c.want) {
			t.Fatalf("%s: exit status %d, want a failure with %q:\n%s", c.flags, code, c.want, text)
		}
	}
	if text, code := study("", nil, "--only recovery-power,ksm"); code != 0 || !strings.Contains(text, "add --faults") {
		t.Fatalf("without --faults: exit status %d:\n%s", code, text)
	}

	// A run that was killed has left its guest, on a storage that the next run does not use.
	u.lab("exec n3 -- sauh vm create 9000 --name sauh-study-" + testutil.Value(result.Load(out))(t).ID +
		" --virtio0 tank:1")

	// Ctrl-C while the node is off.
	text, code := study(password+"yes\n", func(line string, interrupt func()) {
		if strings.Contains(line, "n2 has failed") {
			interrupt()
		}
	}, "--only recovery-power --faults bmc --node n2 --storage nas")
	if code == 0 || !strings.Contains(text, "which an earlier run left behind") {
		t.Fatalf("exit status %d after the interrupt:\n%s", code, text)
	}
	mustBeClean()

	// The test plays the operator, who injects the faults manually.
	text, code = study(password+"yes\n", func(line string, _ func()) {
		switch {
		case strings.Contains(line, "ACTION: unplug all network cables of n2"):
			u.lab("link n2 all down")
		case strings.Contains(line, "ACTION: unplug the cable of n2"):
			u.lab("link n2 cluster down")
		case strings.Contains(line, "ACTION: on n2, run: systemctl kill --signal=SIGSTOP"):
			for _, unit := range []string{guardUnit, agentUnit} {
				for _, pid := range testutil.Value(
					sys.Cgroup(filepath.Join(l.Cgroup("n2"), "system.slice", unit+".service")).Procs(),
				)(t) {
					_ = syscall.Kill(pid, syscall.SIGSTOP) // it may have exited
				}
			}
		case strings.Contains(line, "ACTION: reconnect"):
			u.lab("link n2 all up")
		}
	}, "--only migration-idle,quorum-link,recovery-cable,recovery-hang,storage-tank-recovery --faults bmc,manual "+
		"--node n2")
	if code != 0 {
		t.Fatalf("exit status %d:\n%s", code, text)
	}
	passwords := nodes[0].BMC.Password + "\n" + password + nodes[2].BMC.Password + "\n"
	if text, code = study(passwords, nil, "--only quorum-majority --faults bmc --node n2 --yes"); code != 0 {
		t.Fatalf("exit status %d:\n%s", code, text)
	}
	mustBeClean()
	s := testutil.Value(result.Load(out))(t)
	mustHaveMeasured(t, s, "migration-idle", result.DowntimeMS, result.SourceCPUPct)
	mustHaveMeasured(t, s, "quorum-majority", result.OutageS, result.Acknowledged)
	mustHaveMeasured(t, s, "quorum-link", result.MajorityPct)
	mustHaveMeasured(t, s, "recovery-cable", result.DetectionS, result.FencingS, result.BootS)
	mustHaveMeasured(t, s, "recovery-hang", result.RecoveryS, result.Acknowledged)
	mustHaveMeasured(t, s, "storage-tank-recovery", result.RecoveryS, result.Lost, result.LostS)
	if log := testutil.Value(os.ReadFile(filepath.Join(out, "logs", "n1.log")))(t); len(log) < 2 {
		t.Error("the log of n1 is empty")
	}
}

func TestAStudyChecksDiskIntegrityOnAClusterAndLeavesNothing(t *testing.T) {
	u := newUpLab(t, "disks")
	u.up("--storage zfs")
	u.lab("exec n1 -- sauh vm migrate 100 --to n3 --online")
	nodes := testutil.Value(testutil.Value(lab.Open(t.Context(), u.name))(t).Status(t.Context()))(t).Nodes
	out, fenceFile := t.TempDir(), filepath.Join(t.TempDir(), "fence.cfg")
	u.lab("exec n1 -- sauh ha fence file >" + fenceFile)
	argv := append(u.logInFromLab(), strings.Fields("study run --cluster --address 10.10.1.200/24 --runs 1 --memory "+
		"256 --only storage-tank-integrity --faults bmc --node n2 --yes --fence-config "+fenceFile+" --out "+out+
		" --guest-binary "+testutil.Value(binary("SAUH_GUEST_BIN", "sauh-guest"))(t))...)
	if text, code := runStudy(t, nodes[1].BMC.Password+"\n", nil, argv...); code != 0 {
		t.Fatalf("exit status %d:\n%s", code, text)
	}
	s := testutil.Value(result.Load(out))(t)
	mustHaveMeasured(t, s, "storage-tank-integrity-migration", result.DowntimeMS, result.IntegrityAcknowledged)
	e := mustHaveMeasured(t, s, "storage-tank-integrity-recovery", result.RecoveryS, result.IntegrityLost)
	if w := result.IntegrityOf(e); w.Corrupt != 0 || w.Lost >= w.Acknowledged ||
		s.Verdicts()[0].Loss().Outcome != result.Missed {
		t.Errorf("got %+v, want the loss of only the last writes", w)
	}
	argv[slices.Index(argv, "storage-tank-integrity")] = "storage-tank-sync-integrity"
	if text, code := runStudy(t, nodes[1].BMC.Password+"\n", nil,
		append(argv, "--storage", "tank-sync")...); code != 0 {
		t.Fatalf("exit status %d:\n%s", code, text)
	}
	s = testutil.Value(result.Load(out))(t)
	e = mustHaveMeasured(t, s, "storage-tank-sync-integrity-recovery", result.RecoveryS, result.IntegrityAcknowledged)
	if w := result.IntegrityOf(e); w.Outcome != result.Met {
		t.Errorf("got %+v with a synchronous job", w)
	}
	for _, n := range nodes {
		if text := u.lab("exec " + n.Node + " -- sauh storage content tank"); strings.Contains(text, "9000") {
			t.Errorf("the study left a volume on %s:\n%s", n.Node, text)
		}
	}
}
