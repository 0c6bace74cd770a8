// Package storagetest is the conformance suite for storage drivers. It tests the contract of package storage on each
// driver's real backend.
//
// It does not test QEMU and needs no running guest. Driver-specific behavior is tested in the driver's own package.
// Start reading with [Run].
package storagetest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
)

// Setup describes the driver under test.
type Setup struct {
	// SendsNoTotal is set for a storage.Sender that cannot estimate the length of its streams.
	SendsNoTotal bool
	// New returns a driver on an empty storage named "store" with at least 100 MiB. second is another node's driver for
	// the same storage, or nil if the storage is not shared.
	New func(t *testing.T) (first, second storage.Driver)
	// Small returns a driver on an empty storage with less than 20 MiB. If it is nil, the tests that need it are
	// skipped.
	Small func(t *testing.T) storage.Driver
	// Missing returns a driver whose storage does not exist. If it is nil, the tests that need it are skipped.
	Missing func(t *testing.T) storage.Driver
	// Formats lists the supported formats, with the most capable one last. nil means raw and qcow2.
	Formats []storage.Format
	// Flat means that volumes are not files, so an ID has no directory or extension: "store:vm-100-disk-0".
	Flat bool
	// Unmounted means that only QEMU opens the files, without locks. The driver then cannot detect an open image, and
	// has no path for a fence marker (the file that tells a node to fence itself).
	Unmounted bool
	// Deactivate deactivates the volume at a path, as `lvchange -an`, `zfs unmount` or `umount` do, and fails while the
	// volume is open. It is nil if volumes need no activation.
	Deactivate func(path string) error
	// Detaches says that Detach removes the path of a volume.
	Detaches bool
	// FakeDevices says that the backend is simulated, and has regular files in place of block devices.
	FakeDevices bool
	// Parallel means that the storages from New are independent of each other.
	Parallel bool
	// Thick says that volumes reserve their space.
	Thick bool
	// StoresZeroes says that zeroes written to a raw volume take space.
	StoresZeroes bool
}

func (s Setup) formats() []storage.Format {
	if s.Formats != nil {
		return s.Formats
	}
	return []storage.Format{storage.Raw, storage.QCOW2}
}

// bestFormat returns the most capable format.
func (s Setup) bestFormat() storage.Format { return s.formats()[len(s.formats())-1] }

// id returns the ID of the volume vm-<vmid>-<disk>.
func (s Setup) id(vmid model.VMID, disk string, f storage.Format) string {
	if s.Flat {
		return fmt.Sprintf("store:vm-%s-%s", vmid, disk)
	}
	return fmt.Sprintf("store:%s/vm-%s-%s.%s", vmid, vmid, disk, f)
}

// Run runs the suite. Patterns in test/vm select its subtests by the start of their names.
func Run(t *testing.T, s Setup) {
	tests := []struct {
		name string
		run  func(t *testing.T, s Setup)
	}{
		{"VolumeLifecycle", lifecycle},
		{"UnnamedAllocationTakesNextFreeNumber", numbering},
		{"AChosenNameIsAnnouncedBeforeItsVolumeExists", naming},
		{"AReusedNameHasAnotherIdentity", identity},
		{"RemovingPartsKeepsVolumesAndFailsACopy", removingParts},
		{"DuplicateNameIsRefused", duplicateName},
		{"BadAllocationsAreInvalid", badAllocations},
		{"MalformedVolumeNamesAreInvalid", invalidNames},
		{"MissingVolumeIsNotFound", notFound},
		{"ManyConcurrentAllocationsGetDifferentVolumes", concurrentAllocations},
		{"OneNameAllocatedConcurrentlySucceedsOnce", concurrentSameName},
		{"AnImageInUseIsNotDeleted", inUse},
		{"AnImportHasTheContentOfTheFile", importing},
		{"AnImportMayGrowAndNotShrink", importSize},
		{"AGuestCanUseAllOfAnOddSize", oddSizes},
		{"AVolumeLargerThanAnyStorageIsRefused", tooLarge},
		{"OnlyAThinVolumeMayExceedTheFreeSpace", overcommit},
		{"AnImportThatFillsTheStorageLeavesNothing", importFull},
		{"CapacityAddsUp", capacity},
		{"MissingStorageIsUnavailable", missingStorage},
		{"CancelledContextFailsCall", canceledContext},
		{"FenceMarkerPathIsSameOnEveryNode", fenceMarkerPath},
		{"MarkersAreTheSameForEveryNode", markers},
		{"VolumeRollsBackToEachSnapshot", rollback},
		{"BadSnapshotsAreRefused", badSnapshots},
		{"SnapshotMakerAppliesToOpenImage", openSnapshots},
		{"AVolumeGrowsAndNeverShrinks", growing},
		{"ASnapshotKeepsItsSize", grownRollback},
		{"ViewChangesTurnOneViewIntoTheNext", viewChanges},
		{"ViewsLeftByACrashObstructNothing", leftoverViews},
		{"CloneLeavesBaseUnchanged", cloning},
		{"ABaseIsNeverChanged", baseIsImmutable},
		{"AVolumeIsReassignedToAnotherGuest", reassigning},
		{"AVolumeIsCopiedToAnotherStorage", copying},
		{"ASnapshotIsCopiedWhileTheGuestWrites", copyingSnapshots},
		{"VolumeIsSentToAnotherNodeUnchanged", sending},
		{"TruncatedStreamLeavesNothing", sendingBroken},
		{"AttachActivatesInactiveVolume", activating},
		{"AttachmentHasItsKind", attachmentKind},
		{"DetachSparesUsersAndKeepsData", detaching},
		{"UploadIsVerifiedAndStored", uploads},
		{"DownloadIsVerifiedAndStored", downloads},
		{"DamagedTransferLeavesNothing", damagedTransfers},
		{"MalformedFileNamesAreInvalid", unusualFileNames},
		{"ConcurrentUploadsOfOneNameSucceedOnce", concurrentUploads},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			if s.Parallel {
				t.Parallel()
			}
			test.run(t, s)
		})
	}
}

const guest = model.VMID(100)

func newDriver(t *testing.T, s Setup) storage.Driver {
	t.Helper()
	d, _ := s.New(t)
	return d
}

func allocate(t *testing.T, d storage.Driver, a storage.Allocation) storage.Volume {
	t.Helper()
	v, err := d.Allocate(t.Context(), a)
	if err != nil {
		t.Fatalf("Allocate(%+v): %v", a, err)
	}
	return v
}

func list(t *testing.T, d storage.Driver) []string {
	t.Helper()
	vs, err := d.List(t.Context())
	if err != nil {
		t.Fatalf("List: %v", err)
	}
	var ids []string
	for _, v := range vs {
		ids = append(ids, v.ID)
	}
	return ids
}

func wantErr(t *testing.T, what string, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Errorf("%s: got error %v, want %q", what, err, want)
	}
}

func needImg(t *testing.T) {
	t.Helper()
	if _, err := exec.LookPath("qemu-img"); err != nil {
		t.Skip("needs qemu-img")
	}
}

func lifecycle(t *testing.T, s Setup) {
	for _, f := range s.formats() {
		t.Run(string(f), func(t *testing.T) {
			needImg(t)
			d := newDriver(t, s)
			v := allocate(t, d, storage.Allocation{VMID: guest, Format: f, Size: 8 * units.MiB})
			want := storage.Volume{
				ID: v.ID, VMID: guest, Format: f, Size: 8 * units.MiB, Used: v.Used, Content: storage.Images,
				Changed: v.Changed,
			}
			if diff := cmp.Diff(want, v); diff != "" {
				t.Errorf("Allocate (-want +got):\n%s", diff)
			}
			vs, err := d.List(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			if diff := cmp.Diff([]storage.Volume{v}, vs); diff != "" {
				t.Errorf("List (-allocated +listed):\n%s", diff)
			}
			if got, err := d.Lookup(t.Context(), v.ID); err != nil || got != f {
				t.Errorf("Lookup: format %s, error %v", got, err)
			}
			if err := d.Delete(t.Context(), v.ID); err != nil {
				t.Fatal(err)
			}
			if ids := list(t, d); len(ids) != 0 {
				t.Errorf("after Delete the storage holds %v", ids)
			}
		})
	}
}

func numbering(t *testing.T, s Setup) {
	needImg(t)
	d := newDriver(t, s)
	a := storage.Allocation{VMID: guest, Size: units.MiB}
	zero := allocate(t, d, a)
	a.Format = s.bestFormat()
	one := allocate(t, d, a)
	if err := d.Delete(t.Context(), zero.ID); err != nil {
		t.Fatal(err)
	}
	again := allocate(t, d, a)
	other := allocate(t, d, storage.Allocation{VMID: 101, Size: units.MiB, Format: s.bestFormat()})
	want := []string{
		s.id(guest, "disk-1", s.bestFormat()), s.id(guest, "disk-0", s.bestFormat()),
		s.id(101, "disk-0", s.bestFormat()),
	}
	if diff := cmp.Diff(want, []string{one.ID, again.ID, other.ID}); diff != "" {
		t.Errorf("volumes (-want +got):\n%s", diff)
	}
}

func duplicateName(t *testing.T, s Setup) {
	d := newDriver(t, s)
	a := storage.Allocation{VMID: guest, Name: "vm-100-data", Format: storage.Raw, Size: units.MiB}
	v := allocate(t, d, a)
	_, err := d.Allocate(t.Context(), a)
	wantErr(t, "second Allocate", err, storage.ErrExists)
	if diff := cmp.Diff([]string{v.ID}, list(t, d)); diff != "" {
		t.Errorf("volumes (-want +got):\n%s", diff)
	}
}

func badAllocations(t *testing.T, s Setup) {
	d := newDriver(t, s)
	for name, a := range map[string]storage.Allocation{
		"no guest":                      {Size: units.MiB},
		"no size":                       {VMID: guest},
		"negative size":                 {VMID: guest, Size: -1},
		"largest number":                {VMID: guest, Size: 1<<63 - 1},
		"unknown format":                {VMID: guest, Size: units.MiB, Format: "vmdk"},
		"another guest's":               {VMID: guest, Size: units.MiB, Name: "vm-101-disk-0"},
		"path":                          {VMID: guest, Size: units.MiB, Name: "../vm-100-disk-0"},
		"path after prefix":             {VMID: guest, Size: units.MiB, Name: "vm-100-../../x"},
		"blank":                         {VMID: guest, Size: units.MiB, Name: "vm-100-a b"},
		"line break":                    {VMID: guest, Size: units.MiB, Name: "vm-100-a\nb"},
		"comma":                         {VMID: guest, Size: units.MiB, Name: "vm-100-a,b"},
		"option":                        {VMID: guest, Size: units.MiB, Name: "-vm-100-a"},
		"empty after prefix":            {VMID: guest, Size: units.MiB, Name: "vm-100-"},
		"extension differs from format": {VMID: guest, Size: units.MiB, Name: "vm-100-a.raw", Format: storage.QCOW2},
	} {
		_, err := d.Allocate(t.Context(), a)
		wantErr(t, name, err, model.ErrInvalid)
	}
	if ids := list(t, d); len(ids) != 0 {
		t.Errorf("left behind: %v", ids)
	}
}

func invalidNames(t *testing.T, s Setup) {
	d := newDriver(t, s)
	for _, id := range []string{
		"", "store", "store:", "store:100", "store:100/", "other:100/vm-100-disk-0.raw", "store:100/../../etc/passwd",
		"store:../100/vm-100-disk-0.raw", "store:100/vm-101-disk-0.raw", "store:100/vm-100-disk-0", "store:/etc/passwd",
		"store:100/vm-100-disk-0.raw/x", "store:0100/vm-0100-disk-0.raw", "store:100/vm-100-a\x00.raw",
		"store:100/.sauh-part-1",
	} {
		_, err := d.Attach(t.Context(), id)
		wantErr(t, "Attach "+strconv.Quote(id), err, model.ErrInvalid)
		_, err = d.Lookup(t.Context(), id)
		wantErr(t, "Lookup "+strconv.Quote(id), err, model.ErrInvalid)
		wantErr(t, "Delete "+strconv.Quote(id), d.Delete(t.Context(), id), model.ErrInvalid)
	}
}

func notFound(t *testing.T, s Setup) {
	d := newDriver(t, s)
	id := s.id(guest, "disk-7", storage.Raw)
	_, err := d.Attach(t.Context(), id)
	wantErr(t, "Attach", err, storage.ErrNotFound)
	_, err = d.Lookup(t.Context(), id)
	wantErr(t, "Lookup", err, storage.ErrNotFound)
	noError(t, d.Detach(t.Context(), id, time.Now()))
	wantErr(t, "Delete", d.Delete(t.Context(), id), storage.ErrNotFound)
	_, err = d.Import(t.Context(), storage.Allocation{VMID: guest}, filepath.Join(t.TempDir(), "none.raw"))
	wantErr(t, "Import", err, storage.ErrNotFound)
}

// concurrentAllocations and concurrentSameName use both drivers, as two nodes would.
func concurrentAllocations(t *testing.T, s Setup) {
	each := concurrency()
	var ids []string
	allocateConcurrently(t, s, each, storage.Allocation{VMID: guest, Format: storage.Raw, Size: units.MiB}, func(
		v storage.Volume, err error,
	) {
		if err != nil {
			t.Errorf("Allocate: %v", err)
		}
		ids = append(ids, v.ID)
	})
	slices.Sort(ids)
	if got := len(slices.Compact(ids)); got != 2*each {
		t.Errorf("%d allocations gave %d different volumes: %v", 2*each, got, ids)
	}
}

func concurrentSameName(t *testing.T, s Setup) {
	won := 0
	allocateConcurrently(t, s, concurrency(), storage.Allocation{
		VMID: guest, Name: "vm-100-only", Format: storage.Raw, Size: units.MiB,
	}, func(_ storage.Volume, err error) {
		if err == nil {
			won++
		} else {
			wantErr(t, "Allocate", err, storage.ErrExists)
		}
	})
	if won != 1 {
		t.Errorf("%d allocations of one name succeeded, want 1", won)
	}
}

// concurrency is how many allocations each of two drivers makes at once.
func concurrency() int {
	if testing.Short() {
		return 3
	}
	return 10
}

// allocateConcurrently makes the given number of allocations on each of the two drivers at once, and passes the results
// to got, one at a time.
func allocateConcurrently(t *testing.T, s Setup, each int, a storage.Allocation, got func(storage.Volume, error)) {
	one, two := s.New(t)
	if two == nil {
		two = one
	}
	var wg sync.WaitGroup
	var mu sync.Mutex
	for _, d := range []storage.Driver{one, two} {
		for range each {
			wg.Go(func() {
				v, err := d.Allocate(t.Context(), a)
				mu.Lock()
				defer mu.Unlock()
				got(v, err)
			})
		}
	}
	wg.Wait()
}

func inUse(t *testing.T, s Setup) {
	if s.Unmounted {
		t.Skip("the back end has no locks")
	}
	if _, err := exec.LookPath("qemu-io"); err != nil {
		t.Skip("needs qemu-io")
	}
	for _, f := range s.formats() {
		t.Run(string(f), func(t *testing.T) {
			d := newDriver(t, s)
			v := allocate(t, d, storage.Allocation{VMID: guest, Format: f, Size: units.MiB})
			image, err := d.Attach(t.Context(), v.ID)
			if err != nil {
				t.Fatal(err)
			}
			release := open(t, image.Path, f)
			checker, checks := d.(storage.UseChecker)
			if checks {
				wantErr(t, "CheckUnused of an open image", checker.CheckUnused(t.Context(), v.ID), storage.ErrInUse)
			}
			wantErr(t, "Delete of an open image", d.Delete(t.Context(), v.ID), storage.ErrInUse)
			_, err = d.Import(t.Context(), storage.Allocation{VMID: guest}, image.Path)
			wantErr(t, "Import of an open image", err, storage.ErrInUse)
			release()
			if checks {
				if err := checker.CheckUnused(t.Context(), v.ID); err != nil {
					t.Errorf("CheckUnused after it was closed: %v", err)
				}
			}
			if err := d.Delete(t.Context(), v.ID); err != nil {
				t.Errorf("Delete after it was closed: %v", err)
			}
		})
	}
}

// open opens an image as QEMU does, and returns a function that closes it.
func open(t *testing.T, path string, f storage.Format) (release func()) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "qemu-io", "-f", string(f), path)
	stdin, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	// The prompt shows that the image is open and locked.
	if _, err := stdout.Read(make([]byte, 1)); err != nil {
		t.Fatalf("qemu-io: %v", err)
	}
	return func() {
		stdin.Close()
		if err := cmd.Wait(); err != nil {
			t.Errorf("qemu-io: %v", err)
		}
	}
}

func writeImage(t *testing.T, size int64) (path string, content []byte) {
	t.Helper()
	content = bytes.Repeat([]byte("a ledger entry of 32 bytes.....\n"), int(size/32))
	path = filepath.Join(t.TempDir(), "source.raw")
	if err := os.WriteFile(path, content, 0o600); err != nil {
		t.Fatal(err)
	}
	return path, content
}

func importing(t *testing.T, s Setup) {
	needImg(t)
	src, _ := writeImage(t, 2*units.MiB)
	appliance := filepath.Join(t.TempDir(), "appliance.vmdk")
	if out, err := exec.CommandContext(t.Context(), "qemu-img", "convert", "-f", "raw", "-O", "vmdk",
		"-o", "subformat=streamOptimized", src, appliance).CombinedOutput(); err != nil {
		t.Fatalf("qemu-img: %v %s", err, out)
	}
	for _, f := range s.formats() {
		t.Run(string(f), func(t *testing.T) {
			d := newDriver(t, s)
			for _, file := range []string{src, appliance} {
				v, err := d.Import(t.Context(), storage.Allocation{VMID: guest, Format: f}, file)
				if err != nil {
					t.Fatal(err)
				}
				if v.Size != 2*units.MiB || v.Format != f {
					t.Errorf("got %+v", v)
				}
				image, err := d.Attach(t.Context(), v.ID)
				if err != nil {
					t.Fatal(err)
				}
				out, err := exec.CommandContext(t.Context(), "qemu-img", "compare", "-f", "raw", "-F", string(f), src,
					image.Path).CombinedOutput()
				if err != nil {
					t.Errorf("the volume differs from %s: %s", file, out)
				}
			}
		})
	}
}

// oddSizes checks that sizes are rounded up to a page. QEMU refuses to write to a raw image whose size is not a
// multiple of the O_DIRECT alignment.
func oddSizes(t *testing.T, s Setup) {
	needImg(t)
	const page = 4 * units.KiB
	d := newDriver(t, s)
	for _, f := range s.formats() {
		for _, size := range []int64{1, 1025, 5*units.MiB + 7} {
			v := allocate(t, d, storage.Allocation{VMID: guest, Format: f, Size: size})
			if v.Size < size || v.Size%page != 0 {
				t.Errorf("%d bytes as %s gave %d", size, f, v.Size)
			}
		}
		const sectors = 2*units.MiB + 512
		src, _ := writeImage(t, sectors)
		v, err := d.Import(t.Context(), storage.Allocation{VMID: guest, Format: f}, src)
		if err != nil || v.Size < sectors || v.Size%page != 0 {
			t.Errorf("an image of an odd size as %s gave %d: %v", f, v.Size, err)
		}
	}
	if _, err := d.Import(t.Context(), storage.Allocation{VMID: guest, Size: 1<<63 - 1}, ""); err == nil {
		t.Error("an import with the largest size was accepted")
	}
}

func importSize(t *testing.T, s Setup) {
	needImg(t)
	src, _ := writeImage(t, 2*units.MiB)
	d := newDriver(t, s)
	v, err := d.Import(t.Context(), storage.Allocation{VMID: guest, Format: s.bestFormat(), Size: 5 * units.MiB}, src)
	if err != nil || v.Size != 5*units.MiB {
		t.Errorf("growing: %+v, %v", v, err)
	}
	_, err = d.Import(t.Context(), storage.Allocation{VMID: guest, Size: units.MiB}, src)
	wantErr(t, "shrinking", err, model.ErrInvalid)
	if n := len(list(t, d)); n != 1 {
		t.Errorf("%d volumes, want 1", n)
	}
}

func tooLarge(t *testing.T, s Setup) {
	d := newDriver(t, s)
	for _, f := range s.formats() {
		_, err := d.Allocate(t.Context(), storage.Allocation{VMID: guest, Format: f, Size: 1 << 60})
		wantErr(t, string(f), err, storage.ErrNoSpace)
	}
	if ids := list(t, d); len(ids) != 0 {
		t.Errorf("left behind: %v", ids)
	}
}

func overcommit(t *testing.T, s Setup) {
	d := newDriver(t, s)
	c, err := d.Capacity(t.Context())
	noError(t, err)
	size := storage.RoundUp(c.Available, units.GiB) + 4*units.GiB
	for _, f := range s.formats() {
		a := storage.Allocation{VMID: guest, Format: f, Size: size}
		v, err := d.Allocate(t.Context(), a)
		if s.Thick {
			wantErr(t, string(f), err, storage.ErrNoSpace)
			continue
		}
		noError(t, err)
		if r, ok := d.(storage.Resizer); ok {
			noError(t, r.Resize(t.Context(), v.ID, 2*size, false))
			if got := sizeOf(t, d, v.ID); got != 2*size {
				t.Errorf("%s has %d bytes, want %d", v.ID, got, 2*size)
			}
		}
		noError(t, d.Delete(t.Context(), v.ID))
		v, err = d.Allocate(t.Context(), storage.Allocation{VMID: guest, Format: f, Size: size, Mirrored: true})
		if s.StoresZeroes && f == storage.Raw {
			wantErr(t, "a volume that a mirror would fill", err, storage.ErrNoSpace)
		} else {
			noError(t, err)
			noError(t, d.Delete(t.Context(), v.ID))
		}
		a.DataSize = size
		_, err = d.Allocate(t.Context(), a)
		wantErr(t, "a volume for more data than fits", err, storage.ErrNoSpace)
	}
}

// importFull imports a compressed qcow2 image that is small, but expands beyond the free space.
func importFull(t *testing.T, s Setup) {
	needImg(t)
	if s.Small == nil {
		t.Skip("needs a small storage")
	}
	src, _ := writeImage(t, 32*units.MiB)
	packed := filepath.Join(t.TempDir(), "packed.qcow2")
	if out, err := exec.CommandContext(t.Context(), "qemu-img", "convert", "-c", "-O", "qcow2", src,
		packed).CombinedOutput(); err != nil {
		t.Fatalf("qemu-img: %v %s", err, out)
	}
	d := s.Small(t)
	before, err := d.Capacity(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range s.formats() {
		_, err := d.Import(t.Context(), storage.Allocation{VMID: guest, Format: f}, packed)
		wantErr(t, string(f), err, storage.ErrNoSpace)
	}
	after, err := d.Capacity(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(before, after); diff != "" {
		t.Errorf("capacity (-before +after):\n%s", diff)
	}
}

func capacity(t *testing.T, s Setup) {
	c, err := newDriver(t, s).Capacity(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if c.Total <= 0 || c.Available <= 0 || c.Used < 0 || c.Used+c.Available > c.Total {
		t.Errorf("got %+v", c)
	}
}

func missingStorage(t *testing.T, s Setup) {
	if s.Missing == nil {
		t.Skip("needs a missing storage")
	}
	d := s.Missing(t)
	id := s.id(guest, "disk-0", storage.Raw)
	src, _ := writeImage(t, units.MiB)
	ctx := t.Context()
	_, err := d.Allocate(ctx, storage.Allocation{VMID: guest, Size: units.MiB})
	wantErr(t, "Allocate", err, storage.ErrUnavailable)
	_, err = d.Import(ctx, storage.Allocation{VMID: guest}, src)
	wantErr(t, "Import", err, storage.ErrUnavailable)
	_, err = d.List(ctx)
	wantErr(t, "List", err, storage.ErrUnavailable)
	_, err = d.Capacity(ctx)
	wantErr(t, "Capacity", err, storage.ErrUnavailable)
	_, err = d.Attach(ctx, id)
	wantErr(t, "Attach", err, storage.ErrUnavailable)
	wantErr(t, "Attach", err, storage.ErrUnreachable)
	_, err = d.Lookup(ctx, id)
	wantErr(t, "Lookup", err, storage.ErrUnreachable)
	wantErr(t, "Delete", d.Delete(ctx, id), storage.ErrUnavailable)
}

func canceledContext(t *testing.T, s Setup) {
	d := newDriver(t, s)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := d.Allocate(ctx, storage.Allocation{VMID: guest, Size: units.MiB}); err == nil {
		t.Error("Allocate succeeded")
	}
	if ids := list(t, d); len(ids) != 0 {
		t.Errorf("left behind: %v", ids)
	}
}

func fenceMarkerPath(t *testing.T, s Setup) {
	one, two := s.New(t)
	if !one.Features().Shared || s.Flat || s.Unmounted {
		if p := one.FenceMarkerPath("n1"); p != "" {
			t.Errorf("a storage that is not shared, or has no files, has the fence marker %s", p)
		}
		return
	}
	if one.FenceMarkerPath("n1") != two.FenceMarkerPath("n1") ||
		one.FenceMarkerPath("n1") == one.FenceMarkerPath("n2") || one.FenceMarkerPath("n1") == "" {
		t.Errorf("fence markers: %q, %q; another node's %q", one.FenceMarkerPath("n1"), two.FenceMarkerPath("n1"),
			one.FenceMarkerPath("n2"))
	}
}
