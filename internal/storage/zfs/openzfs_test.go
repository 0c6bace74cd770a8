package zfs

import (
	"compress/gzip"
	"context"
	"encoding/gob"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/storagetest"
	"sauh.dev/sauh/internal/testutil"
)

// openZFS fakes the `zfs` program of OpenZFS 2.3, whose kernel module is not available everywhere. It accepts the
// commands that were tested on the real program, prints the same messages, and keeps each zvol in a file at the path of
// udev's link.
type openZFS struct {
	devices     string
	compression string // of the pool

	mu       sync.Mutex
	zvols    map[string]*zvol
	commands []string // the commands that change something
}

type zvol struct {
	Props     map[string]string
	Data      []byte // of a snapshot
	Snaps     []*zvol
	Bookmarks []*zvol
	Name      string // of a snapshot or bookmark
	part      *stream
}

func find(all []*zvol, name string) int {
	return slices.IndexFunc(all, func(s *zvol) bool { return s.Name == name })
}

func (z *openZFS) run(ctx context.Context, in io.Reader, out io.Writer, argv ...string) error {
	if argv[0] != "zfs" {
		return storage.Run(ctx, in, out, argv...)
	}
	z.mu.Lock()
	defer z.mu.Unlock()
	if !slices.Contains([]string{"version", "get", "list"}, argv[1]) {
		z.commands = append(z.commands, strings.Join(argv, " "))
	}
	name := argv[len(argv)-1]
	if why := z.do(in, out, argv[1], argv[2:len(argv)-min(1, len(argv)-2)], name); why != "" {
		return &storage.ToolError{Argv: argv, Code: 1, Stderr: why}
	}
	return nil
}

func (z *openZFS) path(name string) string { return filepath.Join(z.devices, name) }

// do returns the program's error message, or "".
func (z *openZFS) do(in io.Reader, out io.Writer, verb string, args []string, name string) string {
	volume, snapshot, _ := strings.Cut(name, "@")
	v := z.zvols[volume]
	at := -1
	if v != nil {
		at = find(v.Snaps, snapshot)
	}
	switch line := verb + " " + strings.Join(args, " "); {
	case verb == "receive" && v == nil && line != "receive -A" && !strings.Contains(line, "-o volmode=dev"):
		return "test: the node would see the partitions of this new zvol"
	case verb == "version":
		fmt.Fprint(out, "zfs-2.3.2-2~bpo12+2\nzfs-kmod-2.3.2-2~bpo12+2\n")
	case verb == "create":
		if v != nil {
			return fmt.Sprintf("cannot create '%s': dataset already exists", name)
		}
		z.zvols[name] = &zvol{Props: map[string]string{"type": "volume", "volsize": args[len(args)-1]}}
		z.zvols[name].Props["guid"] = strconv.FormatUint(rand.Uint64(), 10)
		z.resize(name)
	case verb == "get" && (volume == pool || v != nil):
		z.get(out, args, name)
	case strings.Contains(name, "#"):
		return z.bookmark(verb, args, name)
	case verb == "send" && slices.Contains(args, "-t"):
		return z.sendRest(out, slices.Contains(args, "-n"), name)
	case line == "receive -A":
		if v == nil || v.part == nil {
			return fmt.Sprintf("'%s' does not have any resumable receive state to abort", name)
		}
		z.abort(name)
	case v == nil && verb != "receive" && verb != "rename" && verb != "clone":
		return fmt.Sprintf("cannot open '%s': dataset does not exist", name)
	case strings.HasPrefix(line, "list -H -r -d 1 -t snapshot"):
		columns := strings.Split(args[len(args)-1], ",")[1:]
		for _, s := range v.Snaps {
			fmt.Fprintln(out, strings.Join(s.row(name+"@"+s.Name, columns), "\t"))
		}
		for _, s := range v.Bookmarks {
			if strings.Contains(line, "bookmark") {
				fmt.Fprintln(out, strings.Join(s.row(name+"#"+s.Name, columns), "\t"))
			}
		}
	case verb == "set":
		property, value, _ := strings.Cut(args[0], "=")
		v.Props[property] = value
		z.resize(name)
	case verb == "snapshot" && at >= 0:
		return fmt.Sprintf("cannot create snapshot '%s': dataset already exists", name)
	case verb == "snapshot":
		v.Snaps = append(v.Snaps, &zvol{
			Name: snapshot, Data: z.read(volume),
			Props: map[string]string{
				idProperty: strings.TrimPrefix(args[1], idProperty+"="), "volsize": v.Props["volsize"],
				"guid": strconv.FormatUint(rand.Uint64(), 10),
			},
		})
	case snapshot != "" && at < 0:
		return fmt.Sprintf("cannot open '%s': dataset does not exist", name)
	case verb == "destroy" && snapshot != "":
		v.Snaps = slices.Delete(v.Snaps, at, at+1)
	case line == "destroy -r":
		delete(z.zvols, name)
		_ = os.Remove(z.path(name))
	case line == "rollback -r":
		v.Snaps = v.Snaps[:at+1]
		z.write(volume, v.Snaps[at])
	case verb == "rename" || verb == "clone":
		return z.renameOrClone(verb, args[len(args)-1], name)
	case verb == "send" && !slices.Contains(args, "-R"):
		return z.send(out, args, volume, v.Snaps[at])
	case verb == "receive" && slices.Contains(args, "-s"):
		return z.receive(in, name, slices.Contains(args, "-F"))
	case verb == "send":
		w, _ := gzip.NewWriterLevel(out, gzip.BestSpeed)
		_ = errors.Join(gob.NewEncoder(w).Encode(v.Snaps), w.Close())
	case verb == "receive":
		var snaps []*zvol
		r, err := gzip.NewReader(in)
		if err == nil {
			err = gob.NewDecoder(r).Decode(&snaps)
		}
		if err != nil {
			return "cannot receive: invalid stream (checksum mismatch)"
		}
		z.zvols[name] = &zvol{Props: map[string]string{"type": "volume"}, Snaps: snaps}
		z.write(name, snaps[len(snaps)-1])
	default:
		return "unrecognized command '" + line + "'"
	}
	return ""
}

func (v *zvol) row(name string, columns []string) []string {
	row := []string{name}
	for _, c := range columns {
		row = append(row, v.Props[c])
	}
	return row
}

func (z *openZFS) renameOrClone(verb, from, to string) string {
	volume, snapshot, _ := strings.Cut(from, "@")
	v := z.zvols[volume]
	if v == nil || snapshot != "" && !slices.ContainsFunc(v.Snaps, func(s *zvol) bool { return s.Name == snapshot }) {
		return fmt.Sprintf("cannot open '%s': dataset does not exist", from)
	}
	if z.zvols[to] != nil {
		return fmt.Sprintf("cannot %s '%s': dataset already exists", verb, from)
	}
	if verb == "rename" {
		z.zvols[to] = v
		delete(z.zvols, from)
		_ = os.Rename(z.path(from), z.path(to))
		return ""
	}
	z.zvols[to] = &zvol{Props: map[string]string{"type": "volume", "origin": from}}
	z.write(to, v.Snaps[slices.IndexFunc(v.Snaps, func(s *zvol) bool { return s.Name == snapshot })])
	return ""
}

func (z *openZFS) get(out io.Writer, args []string, name string) {
	names := []string{name}
	if slices.Contains(args, "-r") {
		for n := range z.zvols {
			names = append(names, n)
		}
	}
	for _, n := range names {
		props := map[string]string{
			"type": "filesystem", "used": "98304", "available": strconv.FormatInt(units.GiB, 10), "mountpoint": "/tank",
		}
		props["compression"] = z.compression
		if v := z.zvols[n]; v != nil {
			props = v.Props
			props["used"] = "57344"
			props["available"] = strconv.FormatInt(units.GiB, 10)
		}
		for p := range strings.SplitSeq(args[len(args)-1], ",") {
			value := props[p]
			if value == "" {
				value = "-"
			}
			fmt.Fprintf(out, "%s\t%s\t%s\n", n, p, value)
		}
	}
}

func (z *openZFS) resize(name string) {
	size, _ := strconv.ParseInt(z.zvols[name].Props["volsize"], 10, 64)
	f, err := os.OpenFile(z.path(name), os.O_CREATE|os.O_WRONLY, 0o600)
	if err == nil {
		_ = errors.Join(f.Truncate(size), f.Close())
	}
}

func (z *openZFS) read(name string) []byte {
	data, _ := os.ReadFile(z.path(name))
	return data
}

func (z *openZFS) write(name string, s *zvol) {
	z.zvols[name].Props["volsize"] = s.Props["volsize"]
	_ = os.WriteFile(z.path(name), s.Data, 0o600)
}

// openZFSDriver returns a driver on an empty fake pool.
func openZFSDriver(t *testing.T, cfg Config) (*Driver, *openZFS) {
	t.Helper()
	z := &openZFS{devices: t.TempDir(), zvols: map[string]*zvol{}}
	if err := os.Mkdir(z.path(cfg.Pool), 0o700); err != nil {
		t.Fatal(err)
	}
	d := driver(t, cfg)
	d.run, d.devices = z.run, z.devices
	return d, z
}

func TestZvolsPassTheSuite(t *testing.T) {
	storagetest.Run(t, storagetest.Setup{
		FakeDevices: true,
		Thick:       true,
		New: func(t *testing.T) (storage.Driver, storage.Driver) {
			d, _ := openZFSDriver(t, Config{Name: "store", Pool: pool})
			return d, nil
		},
		Missing: func(t *testing.T) storage.Driver {
			d, _ := openZFSDriver(t, Config{Name: "store", Pool: "none"})
			return d
		},
		Formats: []storage.Format{storage.Raw},
		Flat:    true,

		SendsNoTotal: true, // the fake has no space accounting
	})
}

func TestALiveCopyDoesNotOverfillAPoolWithoutCompression(t *testing.T) {
	for _, tt := range []struct {
		compression    string
		mirrored, fits bool
	}{{"off", true, false}, {"off", false, true}, {"lz4", true, true}} {
		d, z := openZFSDriver(t, Config{Name: "store", Pool: pool, Sparse: true})
		z.compression = tt.compression
		_, err := d.Allocate(t.Context(), storage.Allocation{VMID: 100, Size: 2 * units.GiB, Mirrored: tt.mirrored})
		if (err == nil) != tt.fits || err != nil && !errors.Is(err, storage.ErrNoSpace) {
			t.Errorf("%+v: got %v", tt, err)
		}
	}
}

// Most of these commands were tested on OpenZFS 2.3.2; renaming a zvol and setting its volsize were not.
func TestOpenZFSCommandLines(t *testing.T) {
	d, z := openZFSDriver(t, Config{Name: "store", Pool: pool, Blocksize: "16k", Sparse: true})
	ctx := t.Context()
	const id = "store:vm-100-disk-0"
	var base storage.Volume
	for _, step := range []struct {
		name string
		do   func() error
		want []string
	}{
		{"Allocate", func() error {
			_, err := d.Allocate(ctx, storage.Allocation{VMID: 100, Size: 4 * units.MiB})
			return err
		}, []string{
			"zfs create -o volmode=dev -s -b 16k -V 4194304 tank/PART", "zfs rename tank/PART tank/vm-100-disk-0",
		}},
		{"Resize", func() error {
			return d.Resize(ctx, id, 8*units.MiB, true)
		}, []string{"zfs set volsize=8388608 tank/vm-100-disk-0"}},
		{"Snapshot", func() error {
			return d.Snapshot(ctx, id, "one")
		}, []string{"zfs snapshot -o sauh:id=ID tank/vm-100-disk-0@one"}},
		{"Rollback", func() error {
			return d.Rollback(ctx, id, "one")
		}, []string{"zfs rollback -r tank/vm-100-disk-0@one"}},
		{"Source", func() error {
			_, release, err := d.Source(ctx, id, "one")
			if err == nil {
				release()
			}
			return err
		}, []string{"zfs clone -o volmode=dev tank/vm-100-disk-0@one tank/PART", "zfs destroy -r tank/PART"}},
		{"SendSince", func() error {
			return d.SendSince(ctx, id, "", "one", io.Discard)
		}, []string{"zfs send tank/vm-100-disk-0@one"}},
		{"DeleteSnapshot", func() error {
			return d.DeleteSnapshot(ctx, id, "one")
		}, []string{"zfs destroy tank/vm-100-disk-0@one"}},
		{"MakeBase", func() (err error) { base, err = d.MakeBase(ctx, id); return err }, []string{
			"zfs rename tank/vm-100-disk-0 tank/base-100-disk-0",
			"zfs snapshot -o sauh:id=ID tank/base-100-disk-0@__base__",
		}},
		{"Clone", func() error { _, err := d.Clone(ctx, base.ID, storage.Allocation{VMID: 101}); return err }, []string{
			"zfs snapshot -o sauh:id=ID tank/base-100-disk-0@__base__",
			"zfs clone -o volmode=dev tank/base-100-disk-0@__base__ tank/PART",
			"zfs rename tank/PART tank/vm-101-disk-0",
		}},
		{"Delete", func() error {
			return d.Delete(ctx, "store:base-100-disk-0/vm-101-disk-0")
		}, []string{"zfs destroy -r tank/vm-101-disk-0"}},
	} {
		z.commands = nil
		if err := step.do(); err != nil {
			t.Fatalf("%s: %v", step.name, err)
		}
		if diff := cmp.Diff(step.want, normalizeCommands(z.commands)); diff != "" {
			t.Errorf("%s (-want +got):\n%s", step.name, diff)
		}
	}
}

// normalizeCommands replaces the parts that differ between runs.
func normalizeCommands(commands []string) []string {
	var all []string
	for _, c := range commands {
		words := strings.Fields(c)
		for n, w := range words {
			if before, _, ok := strings.Cut(w, "sauh-part-"); ok {
				words[n] = before + "PART"
			}
			if strings.HasPrefix(w, idProperty) {
				words[n] = idProperty + "=ID"
			}
		}
		all = append(all, strings.Join(words, " "))
	}
	return all
}

func TestTheDeviceOfANewZvolIsNotReplacedLater(t *testing.T) {
	if os.Getenv(machineEnv) == "" {
		t.Skip("needs OpenZFS: run make test-full AREA=openzfs")
	}
	d := driver(t, Config{Name: "store", Pool: newDataset(t), Sparse: true})
	var wg sync.WaitGroup
	for n := range 12 {
		wg.Go(func() {
			name := fmt.Sprintf("vm-100-disk-%d", n)
			if err := d.create(t.Context(), name, units.MiB); err != nil {
				t.Error(err)
			} else if err := checkFinalDevice(t.Context(), d.fullName(name)); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
}

// checkFinalDevice returns an error unless a zvol already has its final device. It retries an open that OpenZFS
// refuses while other volumes are being created, but does not wait for a device to appear.
func checkFinalDevice(ctx context.Context, name string) error {
	entries, _ := filepath.Glob("/sys/block/zd*") // the pattern is valid
	var skipped error                             // other devices may be gone or being replaced
	for _, entry := range entries {
		f, err := sys.OpenDisk(ctx, filepath.Join("/dev", filepath.Base(entry)), os.O_RDONLY)
		if err != nil {
			skipped = errors.Join(skipped, err)
			continue
		}
		is, err := sys.ZvolName(f)
		skipped = errors.Join(skipped, err)
		final, err := isFinalDevice(ctx, f.Name(), name) // OpenZFS refuses only the first open
		skipped = errors.Join(skipped, err)
		f.Close()
		if is == name && final {
			return nil
		}
		if is == name {
			return fmt.Errorf("%s has the device %s, which OpenZFS will replace", name, f.Name())
		}
	}
	return errors.Join(fmt.Errorf("%s has no device", name), skipped)
}

func TestZvolWithoutUdevLinkIsFound(t *testing.T) {
	if os.Getenv(machineEnv) == "" {
		t.Skip("needs OpenZFS: run make test-full AREA=openzfs")
	}
	d := driver(t, Config{Name: "store", Pool: newDataset(t)})
	newDisk(t, d)
	image, err := d.Attach(t.Context(), disk)
	must(t, err, os.Remove(image.Path))
	attached, err := d.Attach(t.Context(), disk)
	if err != nil || attached.Path == image.Path {
		t.Fatalf("got %s, %v", attached.Path, err)
	}
	if is, err := zvolAt(t.Context(), attached.Path); err != nil || is != d.fullName("vm-100-disk-0") {
		t.Errorf("%s is %s, %v", attached.Path, is, err)
	}
	testutil.Eventually(t, "udev has created "+image.Path, func() bool {
		_, err := os.Stat(image.Path)
		return err == nil
	})
}
