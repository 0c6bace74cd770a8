package backuptest

import (
	"context"
	"errors"
	"io"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

const (
	mib  = 1 << 20
	disk = "drive-scsi0"
)

// Place is the backup location under test.
type Place struct {
	// Open opens the same location, which is initially empty, at each call. The suite closes the targets.
	Open func() (backup.Target, error)
	// Compression goes into each backup's options.
	Compression string
	// Incremental means that the target reads only the changes of an image if it can.
	Incremental bool
}

// Run checks the contract of backup.Target. It opens the location twice, and reads through one target what the other
// has written.
func Run(t *testing.T, p Place) {
	t.Helper()
	writer, reader := open(t, p), open(t, p)
	for i, c := range []struct {
		name string
		run  func(suite)
	}{
		{"an empty target has no backups", suite.empty},
		{"disks and files are restored", suite.roundTrip},
		{"a guest may have no disks", suite.diskless},
		{"a backup time is unique", suite.sameTime},
		{"the cluster's configuration is restored", suite.cluster},
		{"annotations change only the given fields", suite.annotate},
		{"a protected backup is not deleted", suite.protect},
		{"a failed backup is not listed", suite.failure},
		{"maintenance spares a running backup", suite.concurrent},
		{"a failed destination fails the restore", suite.badDestination},
		{"a backup outlives its base", suite.changes},
		{"changes since an unknown base are not trusted", suite.unknownBase},
	} {
		t.Run(c.name, func(t *testing.T) {
			c.run(suite{t: t, place: p, writer: writer, reader: reader, id: model.VMID(100 + i)})
		})
	}
}

func open(t *testing.T, p Place) backup.Target {
	t.Helper()
	target, err := p.Open()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := target.Close(); err != nil {
			t.Error(err)
		}
	})
	return target
}

// suite is one test, which has a guest ID of its own.
type suite struct {
	t              *testing.T
	place          Place
	writer, reader backup.Target
	id             model.VMID
}

func (s suite) wantErr(err, kind error) {
	s.t.Helper()
	if !errors.Is(err, kind) {
		s.t.Fatalf("got error %v, want %v", err, kind)
	}
}

func (s suite) equal(what string, got, want any) {
	s.t.Helper()
	if diff := cmp.Diff(want, got, cmpopts.EquateEmpty(), cmpopts.IgnoreFields(backup.Disk{}, "Mark")); diff != "" {
		s.t.Errorf("%s (-want +got):\n%s", what, diff)
	}
}

func (s suite) options() backup.WriteOptions {
	return backup.WriteOptions{Compression: s.place.Compression}
}

func (s suite) source(n int, image *Image) backup.Source {
	return VM(s.id, n, map[string]*Image{disk: image})
}

func (s suite) write(src backup.Source) backup.Result {
	s.t.Helper()
	result, err := s.writer.Write(s.t.Context(), src, s.options())
	s.wantErr(err, nil)
	return result
}

// list returns the backups of the test's guest, oldest first.
func (s suite) list() []backup.Info {
	s.t.Helper()
	all, err := s.reader.List(s.t.Context())
	s.wantErr(err, nil)
	all = slices.DeleteFunc(all, func(i backup.Info) bool { return i.VMID != s.id })
	slices.SortFunc(all, func(a, b backup.Info) int { return a.Time.Compare(b.Time) })
	return all
}

func (s suite) wantManifest(name string, want backup.Manifest) {
	s.t.Helper()
	got, err := s.reader.Manifest(s.t.Context(), name)
	s.wantErr(err, nil)
	s.equal("manifest", got, want)
}

func (s suite) wantDisk(name string, want *Image) {
	s.t.Helper()
	WantDisks(s.t, s.reader, name, map[string]*Image{disk: want})
}

func smallImage(seed uint64) *Image { return NewImage(mib).Fill(seed, 4096, 100_000) }

func (s suite) empty() {
	all, err := s.reader.List(s.t.Context())
	s.wantErr(err, nil)
	s.equal("list", all, []backup.Info{})
	s.wantErr(s.writer.Maintain(s.t.Context()), nil)
	s.wantNotFound("backup/vzdump-qemu-100-2026_01_02-03_04_05.vma")
	s.wantNotFound("backup/vm/100/2026-01-02T03:04:05Z")
}

func (s suite) wantNotFound(name string) {
	s.t.Helper()
	ctx := s.t.Context()
	_, err := s.reader.Manifest(ctx, name)
	s.wantErr(err, model.ErrNotFound)
	s.wantErr(s.reader.Read(ctx, name, backup.Destination{}), model.ErrNotFound)
	s.wantErr(s.reader.Annotate(ctx, name, backup.Annotation{Notes: new("note")}), model.ErrNotFound)
	s.wantErr(s.reader.Delete(ctx, name), model.ErrNotFound)
}

func (s suite) roundTrip() {
	const odd = 9*mib + 3*512
	images := map[string]*Image{
		"drive-efidisk0": NewImage(540672).Fill(1, 0, 540672),
		disk:             NewImage(odd).Fill(2, 1, 70_000).Fill(3, 4*mib-5000, mib).Fill(4, odd-700, 700),
		"drive-scsi1":    NewImage(32 * mib),
	}
	src := VM(s.id, 0, images)
	var reports atomic.Int64
	ctx := storage.WithProgress(s.t.Context(), func(_, _ int64) { reports.Add(1) })
	o := s.options()
	o.Identity, o.Notes = "UID", "first line\nzweite Zeile: ä <b>"
	result, err := s.writer.Write(ctx, src, o)
	s.wantErr(err, nil)
	info := result.Info
	if !strings.HasPrefix(info.Name, "backup/") || info.Format == "" || info.Size <= 0 {
		s.t.Errorf("got %+v, want a name, a format and a size", info)
	}
	s.equal("info", info, backup.Info{
		Name: info.Name, Format: info.Format, Size: info.Size, Type: backup.VM, VMID: s.id, Time: src.Time,
		Notes: o.Notes, Identity: o.Identity,
	})
	s.equal("list", s.list(), []backup.Info{info})
	if result.Read < mib || result.Stored < mib || reports.Swap(0) == 0 {
		s.t.Errorf("read %d and stored %d bytes, want at least 1 MiB and reports of progress",
			result.Read, result.Stored)
	}
	s.equal("bytes read from an empty disk", images["drive-scsi1"].BytesRead, int64(0))
	s.wantManifest(info.Name, src.Manifest)
	WantDisks(s.t, s.reader, info.Name, images)
	s.wantDisk(info.Name, images[disk])
	s.wantErr(s.reader.Read(ctx, info.Name, backup.Destination{}), nil)
	if reports.Load() == 0 {
		s.t.Error("a verification reports no progress")
	}
}

func (s suite) diskless() {
	src := VM(s.id, 0, nil)
	name := s.write(src).Info.Name
	s.wantManifest(name, src.Manifest)
	s.wantErr(s.reader.Read(s.t.Context(), name, backup.Destination{}), nil)
}

func (s suite) sameTime() {
	first := s.write(s.source(0, smallImage(1))).Info
	_, err := s.reader.Write(s.t.Context(), s.source(0, smallImage(2)), s.options())
	s.wantErr(err, model.ErrExists)
	s.equal("list", s.list(), []backup.Info{first})
	s.wantDisk(first.Name, smallImage(1))
}

func (s suite) cluster() {
	s.id = 0
	m := backup.Manifest{Type: backup.Cluster, Time: Time(0), Files: map[string][]byte{
		backup.ClusterDump: []byte(strings.Repeat("key\x00value\xff\n", 30_000)),
	}}
	info := s.write(backup.Source{Manifest: m}).Info
	s.equal("type", info.Type, backup.Cluster)
	s.equal("list", s.list(), []backup.Info{info})
	s.wantManifest(info.Name, m)
	s.wantErr(s.reader.Read(s.t.Context(), info.Name, backup.Destination{}), nil)
}

func (s suite) annotate() {
	want := s.write(s.source(0, smallImage(1))).Info
	step := func(a backup.Annotation) {
		s.t.Helper()
		s.wantErr(s.writer.Annotate(s.t.Context(), want.Name, a), nil)
		s.equal("list", s.list(), []backup.Info{want})
	}
	want.Notes = "before the upgrade"
	step(backup.Annotation{Notes: new(want.Notes)})
	want.Verification = &backup.Verification{State: backup.Passed, Boot: backup.Failed, Time: 1234, UPID: "UPID:n1:"}
	step(backup.Annotation{Verification: want.Verification})
	want.Identity = "UID"
	step(backup.Annotation{Identity: new(want.Identity)})
	want.Protected = true
	step(backup.Annotation{Protected: new(true)})
	step(backup.Annotation{})
	want.Notes, want.Protected = "", false
	step(backup.Annotation{Notes: new(""), Protected: new(false)})
	s.wantDisk(want.Name, smallImage(1))
}

func (s suite) protect() {
	ctx := s.t.Context()
	o := s.options()
	o.Protected, o.Notes = true, "keep"
	result, err := s.writer.Write(ctx, s.source(0, smallImage(1)), o)
	s.wantErr(err, nil)
	name := result.Info.Name
	s.equal("protected", result.Info.Protected, true)
	s.wantErr(s.reader.Delete(ctx, name), model.ErrBusy)
	s.wantDisk(name, smallImage(1))
	s.wantErr(s.writer.Annotate(ctx, name, backup.Annotation{Protected: new(false)}), nil)
	s.wantErr(s.writer.Delete(ctx, name), nil)
	s.equal("list", s.list(), []backup.Info{})
	s.wantNotFound(name)
}

func (s suite) failure() {
	broken := errors.New("the disk is broken")
	ctx, cancel := context.WithCancel(s.t.Context())
	defer cancel()
	for _, c := range []struct{ returned, want error }{{broken, broken}, {nil, context.Canceled}} {
		image := NewImage(32*mib).Fill(1, 0, 100_000).Fill(2, 16*mib, 100_000).Fill(3, 31*mib, 100_000)
		image.OnRead = func(offset int64, _ int) error {
			if offset == 0 {
				return nil
			}
			if c.returned == nil {
				cancel()
			}
			return c.returned
		}
		_, err := s.writer.Write(ctx, s.source(0, image), s.options())
		s.wantErr(err, c.want)
		s.equal("list", s.list(), []backup.Info{})
	}
	s.wantDisk(s.write(s.source(0, smallImage(1))).Info.Name, smallImage(1))
}

func (s suite) concurrent() {
	image := NewImage(32*mib).Fill(1, 0, mib).Fill(2, 31*mib, 100_000)
	reached, resume := make(chan struct{}), make(chan struct{})
	pause := sync.OnceFunc(func() {
		close(reached)
		<-resume
	})
	image.OnRead = func(offset int64, _ int) error {
		if offset >= 16*mib {
			pause()
		}
		return nil
	}
	var result backup.Result
	done := make(chan error, 1)
	go func() {
		var err error
		result, err = s.writer.Write(s.t.Context(), s.source(0, image), s.options())
		done <- err
	}()
	select {
	case <-reached:
	case err := <-done:
		s.t.Fatalf("the backup ended before it had read the disk: %v", err)
	}
	all, listErr := s.reader.List(s.t.Context())
	maintainErr := s.reader.Maintain(s.t.Context())
	close(resume)
	s.wantErr(errors.Join(<-done, listErr, maintainErr), nil)
	if slices.ContainsFunc(all, func(i backup.Info) bool { return i.VMID == s.id }) {
		s.t.Error("a running backup is listed")
	}
	s.wantDisk(result.Info.Name, image)
}

type fullDisk struct{}

func (fullDisk) WriteAt([]byte, int64) (int, error) { return 0, storage.ErrNoSpace }

func (s suite) badDestination() {
	name := s.write(s.source(0, smallImage(1))).Info.Name
	err := s.reader.Read(s.t.Context(), name, backup.Destination{Disks: map[string]io.WriterAt{disk: fullDisk{}}})
	s.wantErr(err, storage.ErrNoSpace)
	if errors.Is(err, backup.ErrCorrupt) {
		s.t.Errorf("the error is attributed to the backup: %v", err)
	}
}

func (s suite) changes() {
	const size = 24*mib + 512
	image := NewImage(size).Fill(1, 0, 6*mib)
	src := s.source(0, image)
	first, before := s.write(src), image.Clone()
	s.equal("incremental disks of the first backup", first.Incremental, []string{})

	image.Track(src.Disks[0].Mark)
	image.Fill(2, mib+100, 1000).Discard(3*mib, 2*Granularity).Fill(3, size-100, 100)
	second := s.write(s.source(1, image))
	if s.place.Incremental {
		s.equal("incremental disks", second.Incremental, []string{disk})
		if image.BytesRead > 4*mib {
			s.t.Errorf("read %d bytes for three small changes", image.BytesRead)
		}
	}
	s.wantDisk(first.Info.Name, before)
	s.wantErr(s.writer.Delete(s.t.Context(), first.Info.Name), nil)
	s.wantErr(s.writer.Maintain(s.t.Context()), nil)
	s.wantDisk(second.Info.Name, image)
}

func (s suite) unknownBase() {
	src := s.source(0, smallImage(1))
	first := s.write(src)
	mark := src.Disks[0].Mark
	full := func(n int, image *Image, base string) {
		s.t.Helper()
		image.Track(base)
		result := s.write(s.source(n, image))
		s.equal("incremental disks", result.Incremental, []string{})
		s.wantDisk(result.Info.Name, image)
	}
	full(1, smallImage(2), "unknown")
	full(2, NewImage(2*mib).Fill(3, 0, 100_000), mark) // resized
	s.wantErr(s.writer.Delete(s.t.Context(), first.Info.Name), nil)
	full(3, smallImage(4), mark)
}
