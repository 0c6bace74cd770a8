package guest

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/lab/guest/ledger"
)

const (
	disk       = "/dev/vda"
	secondDisk = "/dev/vdb"
	console    = "/dev/ttyS0"
	netIf      = "eth0"
	deviceWait = 10 * time.Second
	// readBuffer is how many bytes of the ledger (the write verification records) are read at once.
	readBuffer = 1 << 20
)

// ModuleDir is where the initramfs keeps kernel modules, named so that their
// alphabetical order is the order to load them in.
const ModuleDir = "/modules"

// Run runs the guest as its kernel's init: it mounts file systems, loads modules, reads the configuration, sets up the
// network and runs the services. It returns nil when a power-off is requested, or a fatal error; the caller then calls
// [PowerOff] or [Panic].
func Run(ctx context.Context) error {
	booted := time.Now()
	if err := MountAll(); err != nil {
		return err
	}
	if err := LoadModules(ModuleDir); err != nil {
		return err
	}
	dev, err := openDisk(ctx, disk)
	if err != nil {
		return err
	}
	defer dev.Close()
	config, err := readConfig(dev)
	if err != nil {
		return err
	}
	if err := configureNetwork(ctx, config); err != nil {
		return err
	}
	boot, err := bootID(booted)
	if err != nil {
		return err
	}
	return runServices(ctx, config, boot, booted, dev)
}

// runServices starts all services and waits until they have stopped.
func runServices(ctx context.Context, c Config, boot ledger.BootID, booted time.Time, dev *os.File) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	buffers, err := alignedMemory(2 * readBuffer)
	if err != nil {
		return err
	}
	var region ledger.Device = &section{f: dev, off: LedgerOffset}
	if c.MirrorLedger {
		second, err := openDisk(ctx, secondDisk)
		if err != nil {
			return err
		}
		defer second.Close()
		region = mirroredDevice{region, &section{f: second, off: LedgerOffset}}
	}
	service := NewLedgerService(region, LedgerSize, boot, buffers[:readBuffer])
	g := New(c, boot, booted, service, freeMiB()*3/4, kernelFaults())
	g.measureDisk = func(ctx context.Context) (DiskSpeed, error) { return measureDevice(ctx, disk) }
	listeners, err := Listen(ctx, "")
	if err != nil {
		return err
	}
	tty, err := os.OpenFile(console, os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		return fmt.Errorf("open serial port: %w", err)
	}
	defer tty.Close()

	logError := func(err error) {
		if err != nil && ctx.Err() == nil {
			fmt.Fprintf(tty, "sauh-guest: %v\n", err)
		}
	}
	var wg sync.WaitGroup
	wg.Go(func() { logError(runEcho(ctx)) })
	wg.Go(func() { logError(g.Serve(ctx, listeners)) })
	buttons, err := openButtons()
	logError(err) // the services also work without a power button
	for _, f := range buttons {
		wg.Go(func() { logError(watchButton(ctx, f, stop)) })
	}
	wg.Go(func() { logError(g.serveAgent(ctx, stop)) })
	logError(onlineHotpluggedMemory(systemDir))
	wg.Go(func() { logError(onlineHotpluggedCPUs(ctx, systemDir)) })
	wg.Go(func() { logError(service.Open(time.Now, buffers[readBuffer:])) })
	fmt.Fprintf(tty, "%s %s %s\n", ReadyPrefix, c.Hostname, c.IP.Addr())
	if !c.Quiet {
		wg.Go(func() { logError(g.Console(ctx, tty, stop)) })
	}
	<-ctx.Done()
	_ = tty.SetReadDeadline(time.Unix(1, 0)) // wakes the prompt
	wg.Wait()
	fmt.Fprintln(tty, "sauh-guest: power-off")
	return nil
}

// PowerOff syncs the disks and powers the machine off. It does not return.
func PowerOff() {
	unix.Sync()
	_ = unix.Reboot(unix.LINUX_REBOOT_CMD_POWER_OFF)
	select {}
}

// Panic prints err on the kernel's console and exits init. The kernel then panics and, with panic=1, reboots a second
// later.
func Panic(err error) {
	fmt.Fprintf(os.Stderr, "sauh-guest: %v\n", err)
	os.Exit(1)
}

// MountAll mounts /proc, /sys and /dev, unless they are already mounted.
func MountAll() error {
	for _, m := range []struct{ kind, dir string }{{"proc", "/proc"}, {"sysfs", "/sys"}, {"devtmpfs", "/dev"}} {
		if err := unix.Mount(m.kind, m.dir, m.kind, 0, ""); err != nil && !errors.Is(err, unix.EBUSY) {
			return fmt.Errorf("mount %s: %w", m.dir, err)
		}
	}
	return nil
}

// LoadModules loads every module in dir in alphabetical order.
func LoadModules(dir string) error {
	files, err := filepath.Glob(dir + "/*.ko")
	if err != nil {
		return fmt.Errorf("list modules: %w", err)
	}
	slices.Sort(files)
	for _, file := range files {
		f, err := os.Open(file)
		if err != nil {
			return fmt.Errorf("open module: %w", err)
		}
		err = unix.FinitModule(int(f.Fd()), "", 0)
		_ = f.Close()
		if err != nil && !errors.Is(err, unix.EEXIST) {
			return fmt.Errorf("load module %s: %w", file, err)
		}
	}
	return nil
}

// waitFor polls until ready returns true. Drivers discover their devices asynchronously.
func waitFor(ctx context.Context, what string, ready func() bool) error {
	ctx, cancel := context.WithTimeout(ctx, deviceWait)
	defer cancel()
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()
	for !ready() {
		select {
		case <-ctx.Done():
			return fmt.Errorf("wait for %s: %w", what, ctx.Err())
		case <-tick.C:
		}
	}
	return nil
}

// openDisk opens a disk without the page cache: a write returns when it is on stable storage, and never rewrites
// neighbouring sectors.
func openDisk(ctx context.Context, path string) (*os.File, error) {
	var f *os.File
	err := waitFor(ctx, path, func() bool {
		var err error
		f, err = os.OpenFile(path, os.O_RDWR|unix.O_DIRECT|unix.O_DSYNC, 0)
		return err == nil
	})
	return f, err
}

func readConfig(dev io.ReaderAt) (Config, error) {
	buf, err := alignedMemory(ConfigSize)
	if err != nil {
		return Config{}, err
	}
	defer func() { _ = unix.Munmap(buf) }()
	if _, err := dev.ReadAt(buf, ConfigOffset); err != nil {
		return Config{}, fmt.Errorf("read configuration: %w", err)
	}
	return DecodeConfig(buf)
}

// alignedMemory returns page-aligned memory, as O_DIRECT requires.
func alignedMemory(size int) ([]byte, error) {
	b, err := unix.Mmap(-1, 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANON)
	if err != nil {
		return nil, fmt.Errorf("allocate %d bytes: %w", size, err)
	}
	return b, nil
}

// bootID mixes the kernel's boot ID with the time, because a kernel without an entropy source might generate the same
// ID twice.
func bootID(now time.Time) (ledger.BootID, error) {
	var id ledger.BootID
	text, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return id, fmt.Errorf("read boot ID: %w", err)
	}
	sum := sha256.Sum256(append(text, strconv.FormatInt(now.UnixNano(), 16)...))
	copy(id[:], sum[:])
	return id, nil
}

func freeMiB() int { return memInfoMiB("MemAvailable") }

// memInfoMiB returns a value from /proc/meminfo, or 0 if it is missing.
func memInfoMiB(name string) int {
	text, err := os.ReadFile("/proc/meminfo")
	if err != nil {
		return 0
	}
	_, rest, _ := strings.Cut(string(text), name+":")
	kib, _, _ := strings.Cut(strings.TrimSpace(rest), " ")
	n, err := strconv.Atoi(kib)
	if err != nil {
		return 0
	}
	return n >> 10
}

// section is the part of a disk that begins at off.
type section struct {
	f   *os.File
	off int64
}

func (s *section) ReadAt(p []byte, off int64) (int, error)  { return s.f.ReadAt(p, s.off+off) }
func (s *section) WriteAt(p []byte, off int64) (int, error) { return s.f.WriteAt(p, s.off+off) }
