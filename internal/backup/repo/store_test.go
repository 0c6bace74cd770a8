package repo

import (
	"bytes"
	"context"
	"io"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kopia/kopia/repo/blob"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/backup/backuptest"
	"sauh.dev/sauh/internal/backup/repo/repotest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

// slowLink has one index blob, delivers 128 KiB/s, and refuses connections until a time.
type slowLink struct {
	backend
	data      []byte
	downUntil time.Time
}

const slowBlob blob.ID = "xs0_index"

func (l slowLink) list(context.Context, blob.ID) ([]blob.Metadata, error) {
	return []blob.Metadata{{BlobID: slowBlob, Length: int64(len(l.data))}}, nil
}

func (l slowLink) get(_ context.Context, _ blob.ID, offset, length int64) ([]byte, error) {
	if time.Now().Before(l.downUntil) {
		return nil, syscall.ECONNREFUSED
	}
	if length < 0 {
		length = int64(len(l.data))
	}
	time.Sleep(time.Duration(length) * time.Second / (128 << 10))
	return l.data[offset : offset+length], nil
}

type output struct{ bytes.Buffer }

func (o *output) Length() int { return o.Len() }

func TestARequestIsRetriedThroughAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		get := func(outage time.Duration) error {
			s := &store{settings: defaults(), backend: slowLink{downUntil: time.Now().Add(outage)}}
			_, err := s.get(t.Context(), slowBlob, 0, -1)
			return err
		}
		testutil.Must(t, get(45*time.Second))
		testutil.WantErrorWith(t, get(storage.StallTimeout), model.ErrUnavailable, "connection refused")
	})
}

func TestALargeIndexBlobReportsProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		data := make([]byte, 32*mib+1)
		testutil.Value(filledImage(1, int64(len(data))).ReadAt(data, 0))(t)
		s := &store{settings: defaults(), backend: slowLink{data: data}}
		ctx, stop := storage.WithStallTimeout(t.Context(), storage.StallTimeout)
		defer stop()
		var got output
		testutil.Must(t, s.ListBlobs(ctx, "x", func(m blob.Metadata) error {
			return s.GetBlob(ctx, m.BlobID, 0, -1, &got)
		}))
		testutil.Must(t, context.Cause(ctx))
		if !bytes.Equal(got.Bytes(), data) {
			t.Error("the blob differs")
		}
	})
}

type indexCounter struct {
	backend
	reads *atomic.Int64
}

func (b indexCounter) get(ctx context.Context, id blob.ID, offset, length int64) ([]byte, error) {
	if isIndex(id) {
		b.reads.Add(1)
	}
	return b.backend.get(ctx, id, offset, length)
}

func TestInitDoesNotLoadTheIndex(t *testing.T) {
	f := newDirectoryFixture(t)
	f.write(100, 0, filledImage(1, mib))
	var reads atomic.Int64
	set, at := defaults(), f.at
	set.wrap, at.Cache = func(b backend) backend { return indexCounter{b, &reads} }, t.TempDir()
	testutil.Must(t, initialize(t.Context(), at, set))
	equal(t, "reads of the index", reads.Load(), int64(0))
}

// interruptedDisk calls interrupt before each write.
type interruptedDisk struct {
	io.WriterAt
	interrupt func()
}

func (d interruptedDisk) WriteAt(p []byte, offset int64) (int, error) {
	d.interrupt()
	return d.WriterAt.WriteAt(p, offset)
}

func TestABackupAndARestoreSurviveAnOutageOfTheTarget(t *testing.T) {
	forEachBackend(t, (*testing.T).TempDir, func(t *testing.T, s *repotest.Server) {
		f := newFixture(t, s.Repository)
		f.store.settings = defaults()
		if path := s.Repository.Path; s.Kill == nil {
			s.Kill = func() { testutil.Must(t, os.Rename(path, path+".away")) }
			s.Start = func() { testutil.Must(t, os.Rename(path+".away", path)) }
		}
		var wg sync.WaitGroup
		defer wg.Wait()
		outage := func() {
			s.Kill()
			wg.Go(func() {
				<-time.After(5 * time.Second)
				s.Start()
			})
		}
		image, restored := filledImage(1, 16*mib), backuptest.NewImage(16*mib)
		image.OnRead = func(offset int64, _ int) error {
			if offset == 4*mib {
				outage()
			}
			return nil
		}
		result := f.write(100, 0, image)
		wg.Wait()
		disk := interruptedDisk{restored, sync.OnceFunc(outage)}
		dst := backup.Destination{Disks: map[string]io.WriterAt{device: disk}}
		testutil.Must(t, f.Read(t.Context(), result.Info.Name, dst))
		equal(t, "difference", restored.Diff(image), "")
	})
}
