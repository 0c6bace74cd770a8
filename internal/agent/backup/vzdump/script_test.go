package vzdump_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/protocol/capture"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/vzdump"
	"sauh.dev/sauh/internal/testutil"
)

// scripted is a test node with guest 100, the storage "dumps", and a hook script that records its calls.
type scripted struct {
	*agenttest.Node
	t         *testing.T
	dir, dump string
}

// newScripted returns such a node. The script runs commands after it has recorded a call.
func newScripted(t *testing.T, commands string) *scripted {
	n := &scripted{Node: agenttest.NewNode(t), t: t, dir: t.TempDir()}
	testutil.Must(t, n.Create(100, "name", "web"))
	n.dump = filepath.Join(n.StorageFor("dumps", "backup"), "dump")
	n.write("hook", "#!/bin/sh\ncd "+n.dir+"\necho $* >>calls\n"+commands+"\n")
	return n
}

func (n *scripted) write(name, text string) string {
	testutil.Must(n.t, os.WriteFile(filepath.Join(n.dir, name), []byte(text), 0o700))
	return filepath.Join(n.dir, name)
}

func (n *scripted) read(name string) string {
	data, _ := os.ReadFile(filepath.Join(n.dir, name))
	return string(data)
}

// run starts a backup with parameters given as key=value, and returns the task's log.
func (n *scripted) run(words ...string) (log string, err error) {
	params := map[string]string{"vmid": "100", "storage": "dumps", "script": filepath.Join(n.dir, "hook")}
	for _, word := range words {
		key, value, _ := strings.Cut(word, "=")
		params[key] = value
	}
	params = testutil.Value(n.Member.BackupJobs.WithBackupDefaults(params))(n.t)
	upid := testutil.Value(
		n.Member.BackupRuns.Run(n.t.Context(), testutil.Value(vzdump.ParseOptions(params))(n.t)),
	)(n.t)
	err = n.Run(upid, nil)
	lines, _, _ := n.Agent.Tasks.TaskLog(n.t.Context(), upid, 0, 0)
	for _, l := range lines {
		log += l.T + "\n"
	}
	return log, err
}

func (n *scripted) wantLines(text string, patterns ...string) {
	n.t.Helper()
	if !regexp.MustCompile(`(?m)^` + strings.Join(patterns, `$(?s:.*)^`) + `$`).MatchString(text) {
		n.t.Errorf("want the lines\n%s\nin\n%s", strings.Join(patterns, "\n"), text)
	}
}

// recording is a Capturer that adds its captures to the list of the script's calls.
type recording struct {
	discarding
	n   *scripted
	err error
}

func (c recording) Begin(ctx context.Context, r capture.Request) (*capture.Capture, error) {
	if c.n.write("calls", c.n.read("calls")+"CAPTURE\n"); c.err != nil {
		return nil, c.err
	}
	return c.discarding.Begin(ctx, r)
}

func TestHookScriptRunsInEveryPhase(t *testing.T) {
	const (
		start   = "job-init job-start backup-start "
		instant = "pre-stop CAPTURE pre-restart post-restart "
	)
	for name, c := range map[string]struct {
		mode, failIn, want string
		stopped            bool
	}{
		"snapshot":     {mode: "snapshot", want: start + instant + "backup-end log-end job-end"},
		"suspend":      {mode: "suspend", want: start + instant + "backup-end log-end job-end"},
		"stopped":      {mode: "snapshot", stopped: true, want: start + "CAPTURE backup-end log-end job-end"},
		"no capture":   {mode: "snapshot", failIn: "CAPTURE", want: start + instant + "backup-abort log-end job-end"},
		"no pre-stop":  {mode: "snapshot", failIn: "pre-stop", want: start + "pre-stop backup-abort log-end job-end"},
		"no job-start": {mode: "snapshot", failIn: "job-start", want: "job-init job-start job-abort"},
		"no job-end": {
			mode: "snapshot", failIn: "job-end", want: start + instant + "backup-end log-end job-end job-abort",
		},
	} {
		t.Run(name, func(t *testing.T) {
			n := newScripted(t, `test $1 != "`+c.failIn+`"`)
			capturer, arguments := recording{n: n}, " stop 100"
			if c.failIn == "CAPTURE" {
				capturer.err = errors.New("no scratch space")
			}
			if n.Member.BackupRuns.Capturers[model.VM] = capturer; !c.stopped {
				n.FakeVM(true)
				arguments = " " + c.mode + " 100"
			}
			if log, err := n.run("mode=" + c.mode); (err != nil) != (c.failIn != "") {
				t.Errorf("got %v:\n%s", err, log)
			}
			var want string
			for phase := range strings.FieldsSeq(c.want) {
				if phase != "CAPTURE" && !strings.HasPrefix(phase, "job-") {
					phase += arguments
				}
				want += phase + "\n"
			}
			if diff := cmp.Diff(want, n.read("calls")); diff != "" {
				t.Error(diff)
			}
		})
	}
}

func TestSuccessfulBackupHasVzdumpLogLinesAndHookEnvironment(t *testing.T) {
	n := newScripted(t, `echo $1 $VMTYPE $HOSTNAME $STOREID $DUMPDIR $TARGET $LOGFILE >>env
case $1 in backup-end) mv $TARGET moved;; log-end) cp $LOGFILE log;; esac`)
	log, err := n.run("compress=gzip")
	testutil.Must(t, err)
	const stem, stamp = `/vzdump-qemu-100-[0-9_-]+`, `[0-9-]+ [0-9:.]+ `
	env := " qemu web dumps " + n.dump + " " + n.dump + stem + `\.vma\.gz ` + n.dump + stem + `\.log`
	n.wantLines(n.read("env"), "job-init dumps", "job-start dumps "+n.dump, "backup-start"+env, "backup-end"+env,
		"log-end"+env)
	n.wantLines(log, `INFO: starting new backup job: vzdump`, `INFO: Starting Backup of VM 100 \(qemu\)`,
		stamp+"starting the backup of guest 100", "INFO: status = stopped", "INFO: VM Name: web",
		"INFO: creating vzdump archive '"+n.dump+stem+`\.vma\.gz'`, stamp+"creating archive "+n.dump+stem+`\.vma\.gz`,
		`INFO: archive file size: \d+KB`, stamp+"created dumps:backup"+stem+`\.vma\.gz in .*`,
		`INFO: Finished Backup of VM 100 \(00:\d\d:\d\d\)`, "INFO: Backup job finished successfully", "TASK OK")
	n.wantLines(n.read("log"), stamp+"INFO: VM Name: web", stamp+"INFO: Finished Backup of VM 100 .*")
}

func TestFailedBackupHasVzdumpLogLinesAndIsMailed(t *testing.T) {
	n := newScripted(t, `case $1 in backup-start) exit 3;; log-end) cp $LOGFILE log;; esac`)
	n.write("sendmail", "#!/bin/sh\n{ echo $*; cat; } >"+n.dir+"/mail\n")
	t.Setenv("PATH", n.dir+":"+os.Getenv("PATH"))
	log, _ := n.run("vmid=100,999", "mailto=root,ann@example.com", "mailnotification=failure")
	n.wantLines(log, ".* ERROR: backup of guest 100 failed: .*", "ERROR: Backup of VM 100 failed - hook script .*",
		"ERROR: Backup of VM 999 failed - .*", "INFO: Backup job finished with errors", "TASK ERROR: 2 of 2 .*")
	n.wantLines(n.read("log"), ".* ERROR: Backup of VM 100 failed - .*")
	n.wantLines(n.read("mail"), "-i -- root ann@example.com", `Subject: vzdump backup status \(n1\): backup failed`)

	n.write("hook", "#!/bin/sh\nexit 1\n")
	log, _ = n.run()
	n.wantLines(log, "ERROR: Backup job failed - hook script .* job-init: .*", "TASK ERROR: .*")
}

func TestAJobIsMailedOnlyOnceTheClusterUsesSendmail(t *testing.T) {
	n := newScripted(t, "exit 1")
	n.write("sendmail", "#!/bin/sh\ncat >/dev/null\n")
	t.Setenv("PATH", n.dir+":"+os.Getenv("PATH"))
	log, _ := n.run("mailto=root", "job-id=nightly")
	n.wantLines(log, ".*a job's mailto has no effect until .*")
	n.Put("config/notifications.cfg", "matcher: fenced\n\tmatch-field exact:type=fencing\n\ttarget mail-to-root\n")
	log, _ = n.run("mailto=root", "job-id=nightly")
	n.wantLines(log, ".*sent an email to root")
}

func TestTheNodesDefaultsOverrideTheClusters(t *testing.T) {
	n := newScripted(t, "")
	if file := n.Member.BackupJobs.DefaultsFile; file != "" {
		t.Fatalf("a test reads %s", file)
	}
	n.Put(model.ConfigPrefix+vzdump.DefaultsFile, "compress: 0\nstorage: other\nbwlimit: 1024\n")
	n.Sync()
	const file = "compress: gzip\nmode: quick\nstorage: dumps\napply-all: 1\n"
	n.Member.BackupJobs.DefaultsFile = n.write("vzdump.conf", file)
	log, err := n.run("storage=")
	testutil.Must(t, err)
	n.wantLines(log, `.* NOTE: .*/vzdump.conf: line 2 is skipped: mode: .*`, ".* bandwidth limit: 1.*MiB/s",
		`.* created dumps:.*\.vma\.gz in .*`)
	if got := n.Member.BackupJobs.Complaints(); len(got) != 1 || !strings.Contains(got[0].Text, "line 2") {
		t.Errorf("the doctor reports %v", got)
	}
}

func TestLeftoverVzdumpConfPrunesNothingWithoutOptIn(t *testing.T) {
	n := newScripted(t, "")
	old := filepath.Join(n.dump, "vzdump-qemu-100-2020_01_01-00_00_00.vma")
	testutil.Must(t, errors.Join(os.MkdirAll(n.dump, 0o700), os.WriteFile(old, []byte("old"), 0o600)))
	uid := testutil.Value(n.Member.Backups.Identify(t.Context(), 100))(t)
	testutil.Must(t, n.Member.Backups.Annotate(t.Context(), old, backup.Annotation{Identity: &uid}))
	const file = "prune-backups: keep-last=1\nmaxfiles: 1\ntmpdir: /t\nfleecing: 0\nperformance: max-workers=2\n"
	n.Member.BackupJobs.DefaultsFile = n.write("vzdump.conf", file)
	log, err := n.run()
	testutil.Must(t, err)
	testutil.Value(os.Stat(old))(t)
	n.wantLines(log, `.* NOTE: .*/vzdump.conf: line 1 is skipped: prune-backups .*'apply-all: 1'.*`)
	if got := n.Member.BackupJobs.Complaints(); len(got) == 0 || !strings.Contains(got[0].Text, "apply-all: 1") {
		t.Errorf("the doctor reports %v", got)
	}

	n.write("vzdump.conf", file+"apply-all: 1\n")
	log, err = n.run()
	testutil.Must(t, err)
	if _, err := os.Stat(old); err == nil {
		t.Error("the old backup is kept after the opt-in")
	}
	for _, setting := range []string{"maxfiles", "tmpdir", "fleecing", "performance"} {
		n.wantLines(log, ".* NOTE: "+setting+" .*has no effect: .*")
	}
}
