package vma

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"math/bits"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

const testUUID = "0123456789abcdef"

func header(devices ...Device) Header {
	return Header{Time: time.Unix(1767323045, 0), Devices: devices, Files: map[string][]byte{
		"qemu-server.conf": []byte(strings.Repeat("name: a\n", 40)), "qemu-server.fw": {},
	}}
}

// cluster is an entry of an extent. Its blocks are filled with their position in the cluster, from 1.
type cluster struct {
	device byte
	number uint32
	mask   uint16
}

// extent builds an extent from the offsets in the specification.
func extent(clusters ...cluster) []byte {
	raw := make([]byte, 512)
	copy(raw, "VMAE")
	copy(raw[8:], testUUID)
	for i, c := range clusters {
		binary.BigEndian.PutUint64(raw[40+8*i:], uint64(c.mask)<<48|uint64(c.device)<<32|uint64(c.number))
		for mask := c.mask; mask != 0; mask &= mask - 1 {
			raw = append(raw, bytes.Repeat([]byte{byte(bits.TrailingZeros16(mask) + 1)}, 4096)...)
		}
	}
	binary.BigEndian.PutUint16(raw[6:], uint16(len(raw)/4096))
	setChecksum(raw[:512], 24)
	return raw
}

func encodeHeader(t testing.TB, devices ...Device) []byte {
	return testutil.Value(header(devices...).encode([]byte(testUUID)))(t)
}

// patchHeader changes a header, and corrects its checksum.
func patchHeader(raw []byte, sumAt, at int, data string) []byte {
	raw = slices.Clone(raw)
	copy(raw[at:], data)
	setChecksum(raw, sumAt)
	return raw
}

func extract(archive io.Reader) (Header, map[string][]byte, error) {
	r, err := NewReader(archive)
	if err != nil {
		return Header{}, nil, err
	}
	disks := map[string][]byte{}
	for _, d := range r.Devices {
		disks[d.Name] = make([]byte, d.Size)
	}
	for {
		c, err := r.Next()
		if errors.Is(err, io.EOF) {
			return r.Header, disks, nil
		} else if err != nil {
			return Header{}, nil, err
		}
		if missing := int(c.Offset) + len(c.Data) - len(disks[c.Device]); missing > 0 {
			disks[c.Device] = append(disks[c.Device], make([]byte, missing)...)
		}
		copy(disks[c.Device][c.Offset:], c.Data)
	}
}

// verify reads an archive, and checks that each chunk is within its device.
func verify(t testing.TB, archive io.Reader) error {
	r, err := NewReader(archive)
	for err == nil {
		var c Chunk
		if c, err = r.Next(); err != nil || c.Device == VMState {
			continue
		}
		i := slices.IndexFunc(r.Devices, func(d Device) bool { return d.Name == c.Device })
		if c.Offset < 0 || len(c.Data) == 0 || len(c.Data) > maxChunk ||
			c.Offset+int64(len(c.Data)) > r.Devices[i].Size {
			t.Fatalf("got %d bytes at offset %d of %v", len(c.Data), c.Offset, r.Devices[i])
		}
	}
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}

func TestDisksOfAnySizeAreRestored(t *testing.T) {
	random := rand.New(rand.NewPCG(testutil.Seed(t), 0))
	h, want := header(), map[string][]byte{}
	for i, size := range []int64{512, 4096, 540672, ClusterSize, 59 * ClusterSize, 60*ClusterSize - 512, 5<<20 + 4608} {
		disk := make([]byte, size)
		for block := range slices.Chunk(disk, blockSize) {
			if i%2 == 1 || random.IntN(3) == 0 {
				block[random.IntN(len(block))] = byte(1 + random.IntN(255))
			}
		}
		disk[size-1] = 1
		name := "drive-scsi" + string(rune('0'+i))
		h.Devices, want[name] = append(h.Devices, Device{name, size}), disk
	}
	var archive bytes.Buffer
	w := testutil.Value(NewWriter(&archive, h))(t)
	for i, d := range h.Devices {
		testutil.Must(t, w.Write(i, 0, want[d.Name]))
	}
	testutil.Must(t, w.Close())
	gotHeader, got, err := extract(iotest.HalfReader(&archive))
	testutil.Must(t, err)
	if diff := cmp.Diff(h, gotHeader); diff != "" {
		t.Error(diff)
	}
	for name := range want {
		if !bytes.Equal(got[name], want[name]) {
			t.Errorf("%s differs", name)
		}
	}
}

func TestTheWriterProducesTheLayoutOfProxmoxVE(t *testing.T) {
	var archive bytes.Buffer
	h := Header{Time: time.Unix(0x01020304, 0), Files: map[string][]byte{"c": []byte("xyz")}, Devices: []Device{
		{"d", 2*ClusterSize + 512},
	}}
	w := testutil.Value(NewWriter(&archive, h))(t)
	testutil.Must(t, w.Write(0, ClusterSize, append(make([]byte, 4096), bytes.Repeat([]byte{2}, 4096)...)))
	testutil.Must(t, w.Close())

	uuid := string(archive.Bytes()[8:24])
	want := make([]byte, 12800)
	for at, data := range map[int]string{
		0: "VMA\x00\x00\x00\x00\x01" + uuid + "\x00\x00\x00\x00\x01\x02\x03\x04",
		// The offset and the size of the blobs, and the size of the header.
		48:   "\x00\x00\x30\x00\x00\x00\x00\x0e\x00\x00\x32\x00",
		2044: "\x00\x00\x00\x01", 3068: "\x00\x00\x00\x05",
		4128:  "\x00\x00\x00\x0a\x00\x00\x00\x00\x00\x00\x00\x00\x00\x02\x02\x00",
		12288: "\x00\x02\x00c\x00\x03\x00xyz\x02\x00d\x00",
	} {
		copy(want[at:], data)
	}
	setChecksum(want, 32)
	e := extent(cluster{1, 0, 0}, cluster{1, 1, 2}, cluster{1, 2, 0})
	if diff := cmp.Diff(slices.Concat(want, patchHeader(e[:512], 24, 8, uuid), e[512:]), archive.Bytes()); diff != "" {
		t.Error(diff)
	}
}

func TestWriterRejectsUnrestorableInput(t *testing.T) {
	for part, h := range map[string]Header{
		"multiple of 512":  header(Device{"a", 513}),
		"a has 0 bytes":    header(Device{"a", 0}),
		"256 TiB":          header(Device{"a", 257 << 40}),
		"repeated":         header(Device{"a", 512}, Device{"a", 512}),
		"at most 254":      header(make([]Device, 255)...),
		"invalid file":     {Files: map[string][]byte{"../a": nil}},
		"has 65536 bytes,": {Files: map[string][]byte{"a": make([]byte, 65536)}},
	} {
		_, err := NewWriter(io.Discard, h)
		testutil.WantErrorWith(t, err, model.ErrInvalid, part)
	}
	w := testutil.Value(NewWriter(io.Discard, header(Device{"a", 3 * ClusterSize})))(t)
	testutil.Must(t, w.Write(0, ClusterSize, []byte{1}))
	for _, offset := range []int64{0, ClusterSize, 2*ClusterSize + 512, 3 * ClusterSize} {
		if w.Write(0, offset, []byte{1}) == nil {
			t.Errorf("the offset %d is accepted", offset)
		}
	}
}

// interleavedArchive returns an archive with features that only Proxmox VE writes: clusters out of order, a whole last
// cluster, unused entries, and memory that exceeds its estimate.
func interleavedArchive(t testing.TB) []byte {
	return slices.Concat(encodeHeader(t, Device{"a", ClusterSize + 512}, Device{VMState, 512}, Device{"b", 8192}),
		extent(cluster{1, 1, 0xffff}, cluster{2, 0, 1}, cluster{}, cluster{3, 0, 2}),
		extent(),
		extent(cluster{2, 1, 1}, cluster{1, 0, 0x8000}))
}

func TestClustersMayAppearInAnyOrder(t *testing.T) {
	_, got, err := extract(bytes.NewReader(interleavedArchive(t)))
	testutil.Must(t, err)
	fill := func(value byte, n int) []byte { return bytes.Repeat([]byte{value}, n) }
	if diff := cmp.Diff(map[string][]byte{
		"a":     slices.Concat(fill(0, 15*4096), fill(16, 4096), fill(1, 512)),
		"b":     slices.Concat(fill(0, 4096), fill(2, 4096)),
		VMState: slices.Concat(fill(1, 4096), fill(0, 15*4096), fill(1, 4096)),
	}, got, cmp.Comparer(bytes.Equal)); diff != "" {
		t.Error(diff)
	}
}

// damagedArchives returns corrupt archives, keyed by a part of the expected error text.
func damagedArchives(t testing.TB) map[string][]byte {
	h := encodeHeader(t, Device{"a", ClusterSize + 512}, Device{VMState, 512})
	first, empty := extent(cluster{1, 0, 1}), extent(cluster{1, 0, 0})
	flipped := func(raw []byte, at int) []byte {
		raw = slices.Clone(raw)
		raw[at] ^= 1
		return raw
	}
	return map[string][]byte{
		"not a VMA archive":                  []byte("./etc/vzdump/pct.conf"),
		"does not match its checksum":        flipped(h, 12300),
		"size of 4294967295":                 patchHeader(h, 32, 56, "\xff\xff\xff\xff"),
		"size of 512":                        patchHeader(h, 32, 56, "\x00\x00\x02\x00"),
		"it is truncated":                    patchHeader(h, 32, 56, "\x00\x40\x00\x00"),
		"outside the header":                 patchHeader(h, 32, 52, "\xff\xff\xff\xff"),
		"entry 0 of the table of files":      patchHeader(h, 32, 3068, "\xff\xff\xff\xff"),
		"entry 1 of the table of files":      patchHeader(h, 32, 2048, string(h[2044:2048])),
		"entry 1 of the table of devices":    patchHeader(h, 32, 4136, "\x80"),
		"entry 2 of the table of devices":    patchHeader(h, 32, 4160, string(h[4128:4132])),
		"header of an extent is damaged":     slices.Concat(h, flipped(first, 47)),
		"belongs to another archive":         slices.Concat(h, patchHeader(empty, 24, 8, "x")),
		"claims 65535 blocks, but lists 0":   slices.Concat(h, patchHeader(empty, 24, 6, "\xff\xff")),
		"unknown device 3":                   slices.Concat(h, extent(cluster{3, 0, 0})),
		"cluster 0 of a appears twice":       slices.Concat(h, first, empty),
		"cluster 2 is beyond the end of a":   slices.Concat(h, extent(cluster{1, 2, 0})),
		"a block of cluster 1 is beyond":     slices.Concat(h, extent(cluster{1, 1, 2})),
		"1 of vmstate is out of order":       slices.Concat(h, extent(cluster{2, 1, 0})),
		"1 of the 2 clusters of a are":       slices.Concat(h, first),
		"4294967296 of the 4294967296 clust": encodeHeader(t, Device{"a", maxDeviceSize}),
	}
}

func TestCorruptArchiveErrorNamesDamagedPart(t *testing.T) {
	for part, archive := range damagedArchives(t) {
		testutil.Bounded(t, len(archive), func() {
			testutil.WantErrorWith(t, verify(t, bytes.NewReader(archive)), backup.ErrCorrupt, part)
		})
	}
	_, err := NewReader(bytes.NewReader(patchHeader(encodeHeader(t), 32, 7, "\x02")))
	testutil.WantError(t, err, model.ErrInvalid, "VMA version 2 is not supported")
}

func TestAnAbsurdTimeIsUnknown(t *testing.T) {
	r := testutil.Value(NewReader(bytes.NewReader(patchHeader(encodeHeader(t), 32, 24, "\x7f"))))(t)
	if !r.Time.IsZero() {
		t.Errorf("got %v", r.Time)
	}
}

func TestEveryTruncationIsDetectedAndAReadErrorIsNotBlamedOnTheArchive(t *testing.T) {
	archive, broken := interleavedArchive(t), errors.New("broken")
	for boundary := 0; boundary < len(archive); boundary += 512 {
		for _, size := range []int{boundary, boundary + 1, boundary + 511} {
			if err := verify(t, bytes.NewReader(archive[:size])); !errors.Is(err, backup.ErrCorrupt) {
				t.Fatalf("%d of %d bytes: got %v", size, len(archive), err)
			}
			err := verify(t, io.MultiReader(bytes.NewReader(archive[:size]), iotest.ErrReader(broken)))
			if !errors.Is(err, broken) {
				t.Fatalf("an error after %d bytes: got %v", size, err)
			}
		}
	}
}

func TestAscendingClustersNeedNoMemory(t *testing.T) {
	var archive bytes.Buffer
	testutil.Must(t, testutil.Value(NewWriter(&archive, header(Device{"a", 20<<30 + 512})))(t).Close())
	r := testutil.Value(NewReader(&archive))(t)
	if _, err := r.Next(); !errors.Is(err, io.EOF) || r.pages != 1 {
		t.Errorf("got %v with %d pages, want the end with 1", err, r.pages)
	}
	if done, total := r.Progress(); done != total || total != 20<<30+512 {
		t.Errorf("progress is %d of %d", done, total)
	}
	if r.streams[1].seen.add(0) {
		t.Error("a cluster of a dropped page counts as new")
	}
}

func TestScatteredClustersNeedBoundedMemory(t *testing.T) {
	archive := encodeHeader(t, Device{"a", maxDeviceSize})
	for page := 0; page <= maxPages; page += clustersPerExtent {
		var clusters []cluster
		for i := range clustersPerExtent {
			clusters = append(clusters, cluster{1, uint32((page + i) * pageClusters), 0})
		}
		archive = append(archive, extent(clusters...)...)
	}
	var err error
	allocated := testutil.Allocated(func() { err = verify(t, bytes.NewReader(archive)) })
	testutil.WantErrorWith(t, err, model.ErrInvalid, "scattered over more than 32 TiB")
	if allocated > 100<<20 {
		t.Errorf("allocated %d bytes", allocated)
	}
}

// fixChecksums corrects the checksums, which would otherwise keep the fuzzer from reaching the code behind them.
func fixChecksums(archive []byte) []byte {
	archive = slices.Clone(archive)
	if len(archive) < blobsAt {
		return archive
	}
	size := int(binary.BigEndian.Uint32(archive[headerSizeAt:]))
	if size < blobsAt || size > len(archive) {
		return archive
	}
	setChecksum(archive[:size], headerSumAt)
	for rest := archive[size:]; len(rest) >= extentHeaderSize; {
		setChecksum(rest[:extentHeaderSize], extentSumAt)
		rest = rest[min(len(rest), extentHeaderSize+blockSize*int(binary.BigEndian.Uint16(rest[blockCountAt:]))):]
	}
	return archive
}

func FuzzReader(f *testing.F) {
	f.Add(interleavedArchive(f))
	f.Add(encodeHeader(f))
	f.Add(slices.Concat(encodeHeader(f, Device{"a", 3 * ClusterSize}),
		extent(cluster{1, 2, 0}, cluster{1, 0, 0}), extent(cluster{1, 1, 1})))
	for _, archive := range damagedArchives(f) {
		f.Add(archive)
	}
	f.Fuzz(func(t *testing.T, archive []byte) {
		for _, input := range [][]byte{archive, fixChecksums(archive)} {
			testutil.Bounded(t, len(input), func() {
				err := verify(t, bytes.NewReader(input))
				if err != nil && !errors.Is(err, backup.ErrCorrupt) && !errors.Is(err, model.ErrInvalid) {
					t.Errorf("an error without a kind: %v", err)
				}
			})
		}
	})
}
