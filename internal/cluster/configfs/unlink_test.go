package configfs

import (
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
)

func TestDelayedDeletionSparesNewerFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := &memory{quorum: true, keys: map[string]store.KV{}, journal: NewJournal(time.Now())}
		files := &tree{
			Snapshot: m.snapshot, Changer: m, Journal: m.journal, Log: slog.New(slog.DiscardHandler),
			deleting: map[string]int64{},
		}
		exists := func() bool { _, ok := m.snapshot().Get(model.ConfigPrefix + "a.cfg"); return ok }

		files.deleteLater("a.cfg", m.set("config/a.cfg", "one"))
		time.Sleep(gitPause / 2)
		files.cancelDelete("a.cfg")
		files.deleteLater("a.cfg", m.set("config/a.cfg", "two"))
		time.Sleep(gitPause * 3 / 4)
		if !exists() {
			t.Error("the first deletion removed the second version too early")
		}
		time.Sleep(gitPause)
		if exists() {
			t.Error("the second deletion did nothing")
		}

		files.deleteLater("a.cfg", m.set("config/a.cfg", "three"))
		m.set("config/a.cfg", "another node's")
		files.deletions.Wait()
		if refusals := m.journal.errorsText(); !exists() || refusals != "" {
			t.Errorf("another node's file exists: %v, refused: %s", exists(), refusals)
		}
	})
}
