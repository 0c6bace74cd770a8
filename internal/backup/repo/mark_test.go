package repo

import (
	"context"
	"io"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"

	kopia "github.com/kopia/kopia/repo"
	"github.com/kopia/kopia/repo/content"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/backup/backuptest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

func TestMarkingFindsWhatKopiaFindsAndVisitsSharedChunksOnce(t *testing.T) {
	f := newDirectoryFixture(t)
	random := rand.New(rand.NewPCG(testutil.Seed(t), 0))
	image := backuptest.NewImage(3*segmentSize+512).Fill(1, 0, 8*mib).Fill(2, segmentSize, 8*mib)
	for n := range 6 {
		for segment := range int64(2) {
			image.Fill(random.Uint64(), segment*segmentSize+random.Int64N(9*mib), 1000)
		}
		f.write(100, n, image)
	}
	c := testutil.Value(f.loadCatalog(t.Context()))(t)
	got, want := map[content.ID]bool{}, map[content.ID]bool{}
	var visits, kopiaVisits int
	testutil.Must(t, f.session(t.Context(), func(ctx context.Context, w kopia.DirectRepositoryWriter) error {
		m := newGCMarker(w, c)
		for _, r := range c.records() { // in any order
			for _, id := range testutil.Value(m.VerifyObject(ctx, r.Disks[0].Object))(t) {
				got[id] = true
				visits++
			}
			for _, id := range testutil.Value(w.VerifyObject(ctx, r.Disks[0].Object))(t) {
				want[id] = true
				kopiaVisits++
			}
		}
		return nil
	}))
	equal(t, "contents", got, want)
	t.Logf("%d contents: %d visits, and at least %d by kopia", len(want), visits, kopiaVisits)
	if visits > 2*len(want) {
		t.Errorf("%d visits of %d contents", visits, len(want))
	}
}

func TestEachOperationReportsItsPhasesWithBytes(t *testing.T) {
	f := newDirectoryFixture(t)
	var (
		mu     sync.Mutex
		phase  string
		phases []string // only the phases that reported bytes
	)
	ctx := storage.WithPhases(t.Context(), func(p string) {
		mu.Lock()
		defer mu.Unlock()
		phase = p
	})
	ctx = storage.WithProgress(ctx, func(done, _ int64) {
		mu.Lock()
		defer mu.Unlock()
		if done > 0 {
			phases = slices.Compact(append(phases, phase))
		}
	})
	target := testutil.Value(Open(ctx, f.at))(t)
	defer target.Close()
	name := testutil.Value(target.Write(ctx, source(100, 0, filledImage(1, mib)), backup.WriteOptions{}))(t).Info.Name
	dst := backup.Destination{Disks: map[string]io.WriterAt{device: backuptest.NewImage(mib)}}
	testutil.Must(t, target.Read(ctx, name, dst))
	testutil.Must(t, target.Read(ctx, name, backup.Destination{}))
	testutil.Must(t, target.Maintain(ctx))
	equal(t, "phases", phases, []string{
		model.PhaseLoadIndex, model.PhaseBackup, model.PhaseRestore, model.PhaseLoadIndex, model.PhaseVerify,
		model.PhaseMaintenance,
	})
}
