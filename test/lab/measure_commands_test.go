//go:build lab && measure

package labtest

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net/url"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/testutil/figure"
	"sauh.dev/sauh/internal/vm/qmp"
)

const (
	// bareDir holds the disks of the guests that run without Sauh, on the file system of the storage "own".
	bareDir = "/var/lib/vz/bare"
	// copyID is the guest that a clone, a restore or a launch creates, and bareCopy is its counterpart's disk.
	copyID   = model.VMID(190)
	bareCopy = bareDir + "/copy"
	// settleTime precedes and follows a start, so that neither the last deletion nor the boot slows down a command.
	settleTime = 400 * time.Millisecond
	// printBootSector prints a boot sector that halts the CPU. Without one, the firmware would reboot every second.
	printBootSector = `{ printf '\372\364\353\374'; head -c 506 /dev/zero; printf '\125\252'; }`
)

// Each everyday command is timed with the tools that do its work, through the API and through the CLI, in turns. The
// medians count.
func TestMeasureCommands(t *testing.T) {
	exclusive(t)
	r := open(t)
	r.Must("n1", "storage add dir own --path /var/lib/vz --content images,rootdir,import")
	r.bothTargets("/srv/nas")
	sh := r.openShell("n1")
	sh.run("mkdir -p %s /var/lib/vz/import && { %s; tar -cf - /usr 2>/dev/null; } | head -c 256M >%[1]s/data", bareDir,
		printBootSector)
	r.step("small VM", func() { newVMBench(r, sh, 100, 256, 1, 16).compare("command/small VM/") })
	r.step("large VM", func() { newVMBench(r, sh, 101, 4096, 100, 256).compare("command/large VM/") })
	r.step("small container", func() { newContainerBench(r, sh, 110, 1, 16).compare("command/small container/") })
	r.step("large container", func() { newContainerBench(r, sh, 111, 100, 256).compare("command/large container/") })
}

// nodeShell is a shell that stays open in a node, so that the time of a command does not include entering the node.
type nodeShell struct {
	r     *testLab
	in    io.Writer
	lines *bufio.Scanner
}

func (r *testLab) openShell(node string) *nodeShell {
	cmd := r.Exec(r.t.Context(), node, "sh")
	in, out := testutil.Value(cmd.StdinPipe())(r.t), testutil.Value(cmd.StdoutPipe())(r.t)
	testutil.Must(r.t, cmd.Start())
	r.t.Cleanup(func() { _ = cmd.Wait() }) // the end of the test has killed it
	return &nodeShell{r, in, bufio.NewScanner(out)}
}

// try runs a command line, and returns its output in an error if it fails.
func (s *nodeShell) try(format string, args ...any) error {
	const marker = "exit status "
	line, output := fmt.Sprintf(format, args...), ""
	if _, err := fmt.Fprintf(s.in, "{ %s; } </dev/null 2>&1; printf '\\n%s%%d\\n' $?\n", line, marker); err != nil {
		return err
	}
	for s.lines.Scan() {
		if s.lines.Text() == marker+"0" {
			return nil
		}
		if output += s.lines.Text() + "\n"; strings.HasPrefix(s.lines.Text(), marker) {
			break
		}
	}
	return fmt.Errorf("%s: %s", line, output)
}

func (s *nodeShell) run(format string, args ...any) {
	s.r.t.Helper()
	testutil.Must(s.r.t, s.try(format, args...))
}

// commandBench has a stopped guest on n1, and a copy of its disk for the tools that Sauh drives (the engine).
type commandBench struct {
	r    *testLab
	sh   *nodeShell
	kind model.GuestKind
	id   model.VMID
	// engine has the engine's counterpart of each command, and "remove", which removes what one of them has created.
	engine map[string]func()
	// image is what a launch starts from.
	image     string
	snapshots int
}

// timedCommand is one command as an API request and as arguments of sauh.
type timedCommand struct {
	name    string
	request func(context.Context) (upid string, err error)
	line    func() string
	creates bool // the guest copyID
}

// commands returns the commands in an order that leaves the guest stopped.
func (b *commandBench) commands() []timedCommand {
	c, noun := b.r.API("n1").For(b.kind), strings.TrimPrefix(b.kind.Command(), "sauh ")
	line := func(format string, args ...any) func() string {
		return func() string { return fmt.Sprintf(format, args...) }
	}
	power := func(verb string) timedCommand {
		return timedCommand{verb, func(ctx context.Context) (string, error) {
			return c.PowerAction(ctx, "n1", b.id, verb, api.PowerRequest{})
		}, line("%s %s %d", noun, verb, b.id), false}
	}
	restore := func(name, storage string) timedCommand {
		volume := b.r.newBackup("n1", fmt.Sprintf("%d --storage %s", b.id, storage))
		return timedCommand{name, func(ctx context.Context) (string, error) {
			return c.RestoreBackup(ctx, "n1",
				api.GuestRestoreRequest{Kind: b.kind, VMID: copyID, Archive: volume, Storage: "own"})
		}, line("backup restore %s %d --storage own", volume, copyID), true}
	}
	return []timedCommand{
		power("start"),
		{"snapshot", func(ctx context.Context) (string, error) {
			return c.CreateSnapshot(ctx, "n1", b.id, api.SnapshotRequest{Name: b.snapshotName()})
		}, func() string { return fmt.Sprintf("%s snapshot %d %s", noun, b.id, b.snapshotName()) }, false},
		power("stop"),
		{"clone", func(ctx context.Context) (string, error) {
			return c.CloneGuest(ctx, "n1", b.id, api.CloneRequest{NewID: copyID})
		}, line("%s clone %d %d", noun, b.id, copyID), true},
		restore("restore of an archive", "files"),
		restore("restore from a repository", "repo"),
		{"launch", func(ctx context.Context) (string, error) {
			l, err := c.Launch(ctx, url.Values{
				"image": {b.image}, "type": {b.kind.Type()}, "name": {"copy"}, "vmid": {copyID.String()},
				"node": {"n1"}, "storage": {"own"}, "network": {"vmbr0"}, "wait": {"0"},
			})
			return l.UPID, err
		}, line("launch %s copy --container=%t --vmid %d --node n1 --storage own --network vmbr0 --wait 0",
			b.image, b.kind == model.CT, copyID), true},
	}
}

func (b *commandBench) snapshotName() string {
	b.snapshots++
	return fmt.Sprint("snapshot", b.snapshots)
}

// await sends a request and waits for its task.
func (r *testLab) await(request func(context.Context) (upid string, err error)) {
	r.t.Helper()
	upid := testutil.Value(request(r.ctx(waitTimeout)))(r.t)
	testutil.Must(r.t, r.API("n1").WaitTask(r.ctx(waitTimeout), upid, nil, nil))
}

func (b *commandBench) removeCopy() {
	c := b.r.API("n1").For(b.kind)
	b.r.await(func(ctx context.Context) (string, error) {
		return c.PowerAction(ctx, "n1", copyID, "stop", api.PowerRequest{})
	})
	b.r.await(func(ctx context.Context) (string, error) { return c.DestroyGuest(ctx, "n1", copyID, true, false) })
}

func (b *commandBench) compare(prefix string) {
	const runs = 3
	var commands []timedCommand
	for _, c := range b.commands() {
		if b.engine[c.name] == nil {
			continue
		}
		if commands = append(commands, c); c.name == "launch" { // the first one prepares the image
			b.r.await(c.request)
			b.removeCopy()
		}
	}
	times := map[string][]time.Duration{}
	for range figure.Runs(runs) {
		for _, way := range []struct {
			name   string
			run    func(timedCommand)
			remove func()
		}{
			{"/engine", func(c timedCommand) { b.engine[c.name]() }, b.engine["remove"]},
			{"/API", func(c timedCommand) { b.r.await(c.request) }, b.removeCopy},
			{"/CLI", func(c timedCommand) { b.sh.run("sauh %s", c.line()) }, b.removeCopy},
		} {
			for _, c := range commands {
				b.sh.run("sync -f %s && sync -f /srv/nas", bareDir)
				if c.name == "start" || c.name == "snapshot" {
					b.r.waitOut(settleTime)
				}
				begin := time.Now()
				way.run(c)
				times[c.name+way.name] = append(times[c.name+way.name], time.Since(begin))
				if c.creates {
					way.remove()
				}
			}
		}
	}
	for _, c := range commands {
		engine := figure.Times("", times[c.name+"/engine"]).Value
		for _, way := range []string{"/API", "/CLI"} {
			figure.Times(prefix+c.name+way, times[c.name+way]).Against(engine).Report(b.r.t)
		}
	}
}

// bareVM is a QEMU that runs without Sauh, with one disk and one NIC.
type bareVM struct {
	sh         *nodeShell
	node, name string
}

// startLine returns a command line that ends when QEMU has created the machine.
func (v bareVM) startLine(accel string, memoryMiB int, disk, more string) string {
	return fmt.Sprintf("qemu-system-x86_64 -daemonize -pidfile /run/%[1]s.pid -accel %s -m %d -nodefaults -vga std "+
		"-display none -qmp unix:/run/%[1]s.qmp,server,nowait -drive if=none,id=disk,cache=none,file=%[4]s "+
		"-device virtio-blk-pci,drive=disk,bootindex=1 -boot strict=on "+
		"-nic tap,model=virtio-net-pci,script=no,downscript=no %s", v.name, accel, memoryMiB, disk, more)
}

func (v bareVM) monitor() (*qmp.Conn, error) {
	r := v.sh.r
	return qmp.Dial(r.ctx(waitTimeout), fmt.Sprintf("/proc/%d/root/run/%s.qmp", r.initOf(v.node), v.name))
}

// stop returns when QEMU has exited, if it runs.
func (v bareVM) stop() error {
	return v.sh.try("if read pid 2>/dev/null </run/%s.pid; then kill $pid; "+
		"while kill -0 $pid 2>/dev/null; do :; done; fi", v.name)
}

func (r *testLab) accel() string {
	return testutil.Value(r.API("n1").NodeInfo(r.ctx(waitTimeout), "n1"))(r.t).Accel
}

// newVMBench creates a VM that halts at its boot sector. Its qcow2 disk continues with files from /usr.
func newVMBench(r *testLab, sh *nodeShell, id model.VMID, memoryMiB, diskGiB, dataMiB int) *commandBench {
	b := &commandBench{r: r, sh: sh, kind: model.VM, id: id, image: fmt.Sprintf("own:import/%d.qcow2", id)}
	image, disk := fmt.Sprintf("/var/lib/vz/import/%d.qcow2", id), fmt.Sprintf("%s/%d.qcow2", bareDir, id)
	sh.run("head -c %dM %[2]s/data >%[2]s/part && zstd -qf1 %[2]s/part && qemu-img convert -O qcow2 %[2]s/part %s",
		dataMiB, bareDir, image)
	sh.run("sauh vm create %[1]d --memory %d --net0 virtio,bridge=vmbr0 --set boot=order=virtio0 "+
		"--virtio0 own:0,format=qcow2,import-from=%s && sauh vm disk resize %[1]d virtio0 %[4]dG && "+
		"cp /var/lib/vz/images/%[1]d/vm-%[1]d-disk-0.qcow2 %[5]s", id, memoryMiB, b.image, diskGiB, disk)
	vm, accel := bareVM{sh, "n1", "bare"}, r.accel()
	unpack := func() { sh.run("zstd -qd %s/part.zst -o %s && sync %[2]s", bareDir, bareCopy) }
	b.engine = map[string]func(){
		"start": func() { sh.run("%s", vm.startLine(accel, memoryMiB, disk, "")) },
		"snapshot": func() {
			c := testutil.Value(vm.monitor())(r.t)
			defer c.Close()
			testutil.Must(r.t, c.Execute(r.ctx(waitTimeout), "blockdev-snapshot-internal-sync",
				map[string]string{"device": "disk", "name": b.snapshotName()}, nil))
		},
		"stop":                      func() { testutil.Must(r.t, vm.stop()) },
		"clone":                     func() { sh.run("qemu-img convert -O qcow2 %s %s && sync %[2]s", disk, bareCopy) },
		"restore of an archive":     unpack,
		"restore from a repository": unpack,
		"launch": func() { // with the default sizes of a launch
			sh.run("cp --reflink=auto %s %s && qemu-img resize -q %[2]s 10G && %s", image, bareCopy,
				vm.startLine(accel, 1024, bareCopy, ""))
		},
		"remove": func() {
			testutil.Must(r.t, vm.stop())
			sh.run("rm %s", bareCopy)
		},
	}
	return b
}

// bareLXC is the configuration of an unprivileged container that runs without Sauh.
const bareLXC = `lxc.include = /usr/share/lxc/config/common.conf
lxc.include = /usr/share/lxc/config/userns.conf
lxc.idmap = u 0 100000 65536
lxc.idmap = g 0 100000 65536
lxc.rootfs.path = dir:/run/bare/rootfs
lxc.rootfs.options = idmap=container
lxc.mount.auto = sys:mixed cgroup:rw:force
lxc.apparmor.profile = unconfined
lxc.tty.max = 1
lxc.net.0.type = veth
lxc.net.0.name = eth0
lxc.net.0.link = vmbr0
lxc.net.0.flags = up`

// newContainerBench creates a probe container whose raw volume also has files from /usr, as one file.
func newContainerBench(r *testLab, sh *nodeShell, id model.VMID, diskGiB, dataMiB int) *commandBench {
	const root = "/run/bare/rootfs"
	b := &commandBench{r: r, sh: sh, kind: model.CT, id: id, image: r.probeTemplateVolume()}
	r.ProbeContainer(id, "n1", map[string]string{"rootfs": fmt.Sprint("own:", diskGiB)}).Power("stop")
	volume, disk := fmt.Sprintf("/var/lib/vz/images/%d/vm-%[1]d-disk-0.raw", id), fmt.Sprintf("%s/%d.raw", bareDir, id)
	sh.run("mkdir -p %s && echo '%s' >/run/bare/config", root, bareLXC)
	sh.run("mount -o loop %s %s && head -c %dM %s/data >%[2]s/data && "+
		"tar -C %[2]s -cf - . | zstd -qf1 -o %[4]s/part.zst && umount %[2]s && cp %[1]s %[5]s",
		volume, root, dataMiB, bareDir, disk)
	start := func(disk string) { sh.run("mount -o loop %s %s && lxc-start -P /run -n bare", disk, root) }
	stop := func() { sh.run("lxc-stop -P /run -n bare --kill && umount %s", root) }
	reflink := func() { sh.run("cp --reflink=auto %s %s && sync %[2]s", disk, bareCopy) }
	clone := func() { // a clone needs its own identity
		reflink()
		sh.run("mount -o loop %s %s && : >%[2]s/etc/machine-id && umount %[2]s", bareCopy, root)
	}
	unpack := func() {
		sh.run("mkfs.ext4 -q -E assume_storage_prezeroed=1 %s %dG && mount -o loop %[1]s %[3]s && "+
			"tar -C %[3]s -xf %s/part.zst && umount %[3]s && sync %[1]s", bareCopy, diskGiB, root, bareDir)
	}
	launched := false
	b.engine = map[string]func(){
		"start": func() { start(disk) },
		"snapshot": func() {
			sh.run("fsfreeze -f %s && cp --reflink=auto %s %[2]s.%s && fsfreeze -u %[1]s && sync -f %[2]s",
				root, disk, b.snapshotName())
		},
		"stop": stop, "clone": clone, "restore of an archive": unpack, "restore from a repository": unpack,
		"launch": func() {
			reflink()
			start(bareCopy)
			launched = true
		},
		"remove": func() {
			if launched {
				stop()
			}
			launched = false
			sh.run("rm %s", bareCopy)
		},
	}
	if diskGiB > 1 { // there is only one image
		delete(b.engine, "launch")
	}
	return b
}
