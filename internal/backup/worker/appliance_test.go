package worker_test

import (
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/backup/guestfs"
	"sauh.dev/sauh/internal/backup/repo/repotest"
	"sauh.dev/sauh/internal/backup/worker"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// makeDisks creates disk.raw and second.raw without mounting anything. Each file system has a copy of tree/data, except
// that in partition 2, whose file "journaled" has its current content only in the journal.
const makeDisks = `
truncate -s 400M disk.raw
sgdisk -n 1:1M:+16M -n 2:17M:+16M -n 3:33M:+16M -n 4:49M:+16M -n 5:65M:+2M -n 6:67M:+2M -n 7:69M:+2M -n 8:71M:+4M \
	-n 9:75M:+300M disk.raw
place() { dd if=part of=disk.raw bs=1M seek=$1 conv=notrunc,sparse status=none && rm part; }

mke2fs -q -t ext4 -d tree part 16M && place 1

mkdir old && printf stale >old/journaled && printf fresh >block && truncate -s 1024 block
mke2fs -q -t ext4 -b 1024 -d old part 16M
printf 'jo\njw -b %s block\njc\n' "$(debugfs -R 'bmap journaled 0' part)" | debugfs -w -f - part
[ "$(debugfs -R 'cat journaled' part)" = stale ]
place 17

truncate -s 16M part && mkntfs -q -F -Q part && ntfscp part tree/data data && place 33

truncate -s 16M part
echo secret | cryptsetup luksFormat -q --type luks1 --pbkdf-force-iterations 1000 part && place 49
printf '\353\122\220-FVE-FS-' >part && place 65
head -c 1M tree/data >part && place 67
mke2fs -q -t ext4 -b 1024 -O ^has_journal part 2M && debugfs -w -R 'clri <2>' part && place 69
truncate -s 4M part && mkswap part && place 71

printf 'boot\n0 0\nd--755 0 0\ndata ---644 0 0 tree/data\n$\n' >prototype
truncate -s 300M part && mkfs.xfs -q -p prototype part && place 75

truncate -s 24M second.raw
loop=$(losetup --find --show second.raw)
trap 'losetup -d $loop' EXIT
export LVM_SYSTEM_DIR=$PWD
vgcreate --devices $loop --driverloaded n my-vg $loop
lvcreate --devices $loop --driverloaded n -an -Zn -L 16M -n root my-vg
mke2fs -q -F -t ext4 -E offset=1048576,nodiscard -d tree part 16M
dd if=part of=$loop bs=1M skip=1 seek=1 conv=fsync status=none
`

const applianceUser = 1_100_000_099

// processesOfAppliance returns the /proc directories of the running processes of the appliance (libguestfs's helper
// VM).
func processesOfAppliance() []string {
	all, _ := filepath.Glob("/proc/[0-9]*")
	return slices.DeleteFunc(all, func(dir string) bool {
		status, _ := os.ReadFile(dir + "/status")
		return !bytes.Contains(status, fmt.Append(nil, "Uid:\t", applianceUser)) ||
			bytes.Contains(status, []byte("zombie"))
	})
}

func backUpFileSystems(t *testing.T, data []byte) (backup.Location, string) {
	dir := t.TempDir()
	tree := filepath.Join(dir, "tree")
	for _, sub := range []string{"dev", "srv", "many"} {
		testutil.Must(t, os.MkdirAll(filepath.Join(tree, sub), 0o755))
	}
	files := map[string]string{
		"data": string(data), "dev/sda": "no device", "srv/" + hostileName: "hostile", "srv/a b": "a",
	}
	for i := range 100 { // their names need several commands
		files[fmt.Sprintf("many/%0200d", i)] = strings.Repeat("x", i)
	}
	for name, content := range files {
		testutil.Must(t, os.WriteFile(filepath.Join(tree, name), []byte(content), 0o644))
	}
	testutil.Must(t, os.Chown(tree+"/srv/a b", 33, 33))
	testutil.Must(t, os.Link(tree+"/srv/a b", tree+"/srv/link"))
	testutil.Must(t, os.Symlink("/dev", tree+"/srv/symlink"))
	testutil.Must(t, unix.Mkfifo(tree+"/srv/pipe", 0o600))
	script := exec.Command("sh", "-ec", strings.ReplaceAll(makeDisks, " && ", "; "))
	script.Dir = dir
	if out, err := script.CombinedOutput(); err != nil {
		t.Fatalf("create the disks: %v\n%s", err, out)
	}

	at := backup.Location{Repository: new(repotest.Directory(t, ""))}
	testutil.Must(t, worker.Local{}.Init(t.Context(), at))
	r := request(dir + "/disk.raw")
	r.Disks = append(r.Disks, backup.Disk{Device: "drive-efidisk0"}, backup.Disk{Device: "drive-virtio1"})
	r.Exports["drive-efidisk0"] = backup.Export{Data: make([]byte, 512)}
	r.Exports["drive-virtio1"] = backup.Export{Path: dir + "/second.raw", Format: "raw"}
	return at, testutil.Value(worker.Local{}.Backup(t.Context(), at, r))(t).Info.Name
}

func TestBrowseAndDownloadFilesFromDiskBackup(t *testing.T) {
	testutil.Slow(t, "boots the libguestfs appliance twice")
	if !testutil.Privileged() {
		t.Skip("needs privileges to create the namespaces of the libguestfs appliance")
	}
	if err := guestfs.Installed(); err != nil {
		t.Skip(err)
	}
	data := make([]byte, 3<<20+1)
	_, _ = rand.NewChaCha8([32]byte{2}).Read(data)
	at, name := backUpFileSystems(t, data)
	b := browse(t, at, name, backup.BrowseOptions{Cache: t.TempDir(), User: applianceUser, Emulate: true})

	wantEqual(t, "the root", listEntries(t, b, "/"), []string{
		"lvm-my--vg-root vext4 0", "scsi0-part1 vext4 0", "scsi0-part2 vext4 0", "scsi0-part3 vntfs 0",
		"scsi0-part4 vcrypto_LUKS 0", "scsi0-part5 vBitLocker 0", "scsi0-part6 v 0", "scsi0-part7 vext4 0",
		"scsi0-part9 vxfs 0",
	})
	wantConfined(t)
	for _, fs := range []string{"/scsi0-part1", "/scsi0-part3", "/scsi0-part9", "/lvm-my--vg-root"} {
		if !bytes.Equal(download(t, b, fs+"/data", backup.Plain), data) {
			t.Errorf("the file on %s differs", fs)
		}
		if unzip(t, download(t, b, fs, backup.Zip))[fs[1:]+"/data"] != string(data) {
			t.Errorf("the file in the zip archive of %s differs", fs)
		}
	}
	wantEqual(t, "a file in the journal", string(download(t, b, "/scsi0-part2/journaled", backup.Plain)), "fresh")
	wantDownloadError(t, b, "/scsi0-part4/data", model.ErrInvalid, "encrypted with LUKS")
	wantDownloadError(t, b, "/scsi0-part5/data", model.ErrInvalid, "encrypted with BitLocker")
	wantDownloadError(t, b, "/scsi0-part6/data", model.ErrInvalid, "no known file system")
	wantDownloadError(t, b, "/scsi0-part7/data", model.ErrInvalid, "damaged or not supported")

	const top, srv = "/scsi0-part1", "/scsi0-part1/srv"
	wantEqual(t, "a directory", listEntries(t, b, srv),
		[]string{"a b f 1", hostileName + " f 7", "link f 1", "pipe p 0", "symlink l 0"})
	for i, line := range listEntries(t, b, top+"/many") {
		wantEqual(t, "an entry", line, fmt.Sprintf("%0200d f %[1]d", i))
	}
	wantEqual(t, "an empty directory", listEntries(t, b, top+"/lost+found"), []string(nil))
	wantEqual(t, "a hostile name", string(download(t, b, srv+"/"+hostileName, backup.Plain)), "hostile")
	wantEqual(t, "a file in /dev", string(download(t, b, top+"/dev/sda", backup.Plain)), "no device")
	wantEqual(t, "zip", unzip(t, download(t, b, srv, backup.Zip)), map[string]string{
		"srv/": "", "srv/a b": "a", "srv/link": "a", "srv/" + hostileName: "hostile", "srv/symlink": "-> /dev",
	})
	wantEqual(t, "a pipe in tar", untar(t, download(t, b, srv, backup.Tar))["srv/pipe"], "6 0  ")
	wantEqual(t, "a file as tar", untar(t, download(t, b, srv+"/link", backup.Tar)),
		map[string]string{"link": "0 33  a"})
	wantEqual(t, "a link as tar", untar(t, download(t, b, srv+"/symlink", backup.Tar))["symlink"], "2 0  /dev")
	wantDownloadError(t, b, srv+"/pipe", model.ErrInvalid, "not a regular file")
	wantDownloadError(t, b, srv+"/symlink/sda", model.ErrNotFound, top+"/dev/sda")
	wantDownloadError(t, b, srv+"/missing\n"+hostileName, model.ErrNotFound, "does not exist")
	wantDownloadError(t, b, srv+"/"+strings.Repeat("\n", 3000), model.ErrInvalid, "too long")
	wantDownloadError(t, b, "/missing", model.ErrNotFound, "does not exist")

	// An interrupted download ends the appliance.
	r, w := io.Pipe()
	r.Close()
	testutil.WantErrorWith(t, b.Download(t.Context(), top+"/data", backup.Plain, w), io.ErrClosedPipe, "")
	wantNoAppliance(t)
	wantEqual(t, "a file after a restart", string(download(t, b, srv+"/link", backup.Plain)), "a")
	testutil.Must(t, b.Close())
	wantNoAppliance(t)
}

func wantNoAppliance(t *testing.T) {
	t.Helper()
	testutil.Eventually(t, "the appliance exits", func() bool { return len(processesOfAppliance()) == 0 })
}

func wantConfined(t *testing.T) {
	t.Helper()
	var programs string
	for _, dir := range processesOfAppliance() {
		programs += string(testutil.Value(os.ReadFile(dir + "/cmdline"))(t))
		if testutil.Value(os.Readlink(dir+"/ns/net"))(t) == testutil.Value(os.Readlink("/proc/self/ns/net"))(t) {
			t.Errorf("%s has the node's network", dir)
		}
	}
	if !strings.Contains(programs, "qemu-system") || !strings.Contains(programs, "-sandbox") ||
		strings.Contains(programs, "netdev") {
		t.Errorf("want a QEMU with a sandbox and without a NIC, got %q", programs)
	}
}
