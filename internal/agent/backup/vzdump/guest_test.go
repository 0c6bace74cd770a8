package vzdump_test

import (
	"context"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/protocol/capture"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/vzdump"
	"sauh.dev/sauh/internal/testutil"
)

func TestMain(m *testing.M) { agenttest.Main(m) }

// engine is a backup engine that calls the hook before ahead of each backup, and fails the backup if the hook fails.
type engine struct {
	backup.Engine
	before func(backup.Request) error
}

func (e engine) Backup(ctx context.Context, at backup.Location, r backup.Request) (backup.Result, error) {
	if err := e.before(r); err != nil {
		return backup.Result{}, err
	}
	return e.Engine.Backup(ctx, at, r)
}

func newNode(t *testing.T) *agenttest.Node {
	n := agenttest.NewNode(t)
	testutil.Must(t, n.Create(100))
	return n
}

// backUp backs up guest 100, and returns how many backups the storage has afterwards.
func backUp(t *testing.T, n *agenttest.Node, before func(backup.Request) error) (listed int, err error) {
	at := backup.Location{Dump: filepath.Join(n.StorageFor("dumps", "backup"), "dump")}
	n.Member.BackupRuns.Engine = engine{n.Member.BackupEngine, before}
	o := testutil.Value(vzdump.ParseOptions(map[string]string{"vmid": "100", "storage": "dumps", "compress": "0"}))(t)
	err = n.Run(n.Member.BackupRuns.Run(t.Context(), o))
	return len(testutil.Value(n.Member.BackupEngine.List(t.Context(), at))(t)), err
}

func TestTheBackupOfAStoppedGuestThatHasLeftTheNodeIsNotCommitted(t *testing.T) {
	n := newNode(t)
	listed, err := backUp(t, n, func(backup.Request) error {
		n.Delete(model.GuestConfigKey("n1", 100))
		return nil
	})
	if listed != 0 || err == nil || !strings.Contains(err.Error(), "started on another node") {
		t.Errorf("%d backups, error %v", listed, err)
	}
}

// discarding is a Capturer whose captures have one disk, from which the reader may discard the blocks it has read.
type discarding struct{ capture.Capturer }

func (discarding) Begin(context.Context, capture.Request) (*capture.Capture, error) {
	return &capture.Capture{
		Disks:   []backup.Disk{{Device: "drive-scsi0"}},
		Exports: map[string]backup.Export{"drive-scsi0": {Data: make([]byte, 512), Discard: true}},
		End:     func(context.Context, bool) error { return nil },
	}, nil
}

func TestBackupIsRetriedWithoutDiscardIfDiscardedDataIsNeeded(t *testing.T) {
	n := newNode(t)
	n.Member.BackupRuns.Capturers[model.VM] = discarding{}
	var discards []bool
	listed, err := backUp(t, n, func(r backup.Request) error {
		if discards = append(discards, r.Exports["drive-scsi0"].Discard); r.Exports["drive-scsi0"].Discard {
			return backup.ErrDiscarded
		}
		return nil
	})
	if listed != 1 || err != nil || !slices.Equal(discards, []bool{true, false}) || n.GuestConfig(100)["lock"] != "" {
		t.Errorf("%d backups, discards %v, error %v, configuration %v", listed, discards, err, n.GuestConfig(100))
	}
}

func TestTheNotificationNamesWhatABackupOmits(t *testing.T) {
	n := newNode(t)
	n.Put(model.GuestConfigKey("n1", 100), "memory: 64\nscsi1: /dev/null,backup=0\nunused0: nas:100/old.raw\n")
	var message string
	n.Member.BackupRuns.Notify = func(_ context.Context, _ vzdump.Options, _ string, all []vzdump.Outcome, _ error) {
		message = vzdump.Report{Outcomes: all}.Notification().Message
	}
	testutil.Value(backUp(t, n, func(backup.Request) error { return nil }))(t)
	const want = "Not backed up:\nguest 100: scsi1 (/dev/null): backup=no\n" +
		"guest 100: unused0 (nas:100/old.raw): not attached"
	if !strings.HasSuffix(message, want) || !strings.Contains(message, "ok, 2 omitted") {
		t.Errorf("got:\n%s", message)
	}
}
