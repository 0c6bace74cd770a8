package nfs

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/moby/sys/mountinfo"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
)

const mountedExport = "30 25 0:27 / /mnt/pve/nas rw,relatime - nfs4 10.0.0.9:/srv/nas rw,vers=4.2,hard,addr=10.0.0.9\n"

// fake is a node whose mounts succeed immediately unless configured otherwise.
type fake struct {
	mu      sync.Mutex
	table   string
	refuse  map[string]error // by version
	hang    chan struct{}    // blocks mounts
	pingErr error            // returned by Ping
	mounts  []string         // the options of each attempt
	pinged  []string
	inUse   error // returned by Unmount
}

func (f *fake) Unmount(string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.inUse == nil {
		f.table = ""
	}
	return f.inUse
}

func (f *fake) Mounts() ([]*mountinfo.Info, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return mountinfo.GetMountsFromReader(strings.NewReader(f.table), nil)
}

func (f *fake) Resolve(_ context.Context, server string) (string, error) {
	if server == "nas" {
		return "10.0.0.9", nil
	}
	return server, nil
}

func (f *fake) Ping(_ context.Context, address string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.pinged = append(f.pinged, address)
	return f.pingErr
}

func (f *fake) Mount(_ context.Context, path string, o []sys.FileSystemOption, _ int) error {
	if f.hang != nil {
		<-f.hang
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.mounts = append(f.mounts, fmt.Sprint(o))
	for _, x := range o {
		if err := f.refuse[x.Value]; x.Key == "vers" && err != nil {
			return err
		}
	}
	if f.table != "" {
		return syscall.EXDEV
	}
	f.table = strings.Replace(mountedExport, "/mnt/pve/nas", path, 1)
	return nil
}

func driver(t *testing.T, f *fake, cfg Config) *Driver {
	t.Helper()
	if cfg.Name == "" {
		cfg = Config{Name: "nas", Server: "10.0.0.9", Export: "/srv/nas", Options: cfg.Options}
	}
	d, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	d.system = f
	return d
}

func TestExportIsMountedOnceWithDefaults(t *testing.T) {
	f := &fake{}
	d := driver(t, f, Config{})
	for range 3 {
		if err := d.Activate(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	if diff := cmp.Diff([]string{"[source=10.0.0.9:/srv/nas vers=4.2 addr=10.0.0.9 hard actimeo=0]"},
		f.mounts); diff != "" {
		t.Error(diff)
	}
	if want := slices.Repeat([]string{"10.0.0.9:2049"}, 3); !slices.Equal(f.pinged, want) {
		t.Errorf("asked %v", f.pinged)
	}
}

func TestMountFallsBackToOlderVersion(t *testing.T) {
	f := &fake{refuse: map[string]error{"4.2": syscall.EPROTONOSUPPORT}}
	if err := driver(t, f, Config{}).Activate(t.Context()); err != nil || len(f.mounts) != 2 ||
		!strings.Contains(f.mounts[1], "vers=4.1") {
		t.Errorf("%v, %v", f.mounts, err)
	}
	only := &fake{refuse: f.refuse}
	if err := driver(t, only, Config{Options: "vers=4.2"}).
		Activate(t.Context()); !errors.Is(err, storage.ErrUnreachable) || len(only.mounts) != 1 {
		t.Errorf("%v, %v", only.mounts, err)
	}
}

func TestForeignMountIsLeftUnchanged(t *testing.T) {
	for _, table := range []string{
		"31 25 8:1 / /mnt/pve/nas rw - ext4 /dev/sdb1 rw\n",
		strings.ReplaceAll(mountedExport, "/srv/nas", "/srv/other"),
		mountedExport + "31 25 8:1 / /mnt/pve/nas rw - tmpfs tmpfs rw\n",
	} {
		f := &fake{table: table}
		err := driver(t, f, Config{}).Activate(t.Context())
		if !errors.Is(err, storage.ErrUnreachable) ||
			!strings.Contains(err.Error(), "is mounted on /mnt/pve/nas instead of 10.0.0.9:/srv/nas: unmount it") {
			t.Errorf("%s: %v", table, err)
		}
		if len(f.mounts) > 0 {
			t.Error("it was mounted")
		}
	}
}

func TestAMountedStorageNeedsNoNameServer(t *testing.T) {
	f := &fake{table: strings.ReplaceAll(mountedExport, "10.0.0.9:/", "nas.example:/")}
	d := driver(t, f, Config{Name: "nas", Server: "nas.example", Export: "/srv/nas"})
	if err := d.Activate(t.Context()); err != nil || !slices.Equal(f.pinged, []string{"10.0.0.9:2049"}) {
		t.Errorf("asked %v, %v", f.pinged, err)
	}
}

func TestCallTimesOutWhileKernelMountHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fake{hang: make(chan struct{})}
		d := driver(t, f, Config{})
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		begin := time.Now()
		_, err := d.List(ctx)
		if !errors.Is(err, storage.ErrUnreachable) || time.Since(begin) != time.Second {
			t.Errorf("after %v: %v", time.Since(begin), err)
		}
		close(f.hang)
	})
}

func TestActivateWaitsForConcurrentMount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fake{refuse: map[string]error{"4.2": fmt.Errorf("lock: %w", syscall.EWOULDBLOCK)}}
		d := driver(t, f, Config{})
		go func() {
			time.Sleep(time.Second)
			f.mu.Lock()
			defer f.mu.Unlock()
			f.table = mountedExport
		}()
		if err := d.Activate(t.Context()); err != nil {
			t.Error(err)
		}
	})
}

func TestEachMountErrorHasRemedy(t *testing.T) {
	for _, test := range []struct {
		silent, refused error
		want            string
	}{
		{
			syscall.ECONNREFUSED, nil,
			"server 10.0.0.9 is reachable but does not serve NFS on port 2049: start its NFS server",
		},
		{
			syscall.EHOSTUNREACH, nil,
			"server 10.0.0.9 is not responding: no route to host; check the server and the network",
		},
		{context.DeadlineExceeded, nil, "server 10.0.0.9 is not responding: check the server and the network"},
		{
			&versionTooOldError{3}, nil,
			"server 10.0.0.9 cannot be used: it supports only NFS versions up to 3; enable NFSv4 on the server",
		},
		{
			nil, &sys.MountError{Err: syscall.ENOENT},
			"10.0.0.9:/srv/nas: the server does not export /srv/nas to this node: correct the path, " +
				"or add it to the server's exports",
		},
		{
			nil, &sys.MountError{Err: syscall.EACCES},
			"10.0.0.9:/srv/nas: the server denied this node access to /srv/nas: allow the node's address in the " +
				"server's exports",
		},
		{
			nil, &sys.MountError{Err: syscall.ENODEV},
			"10.0.0.9:/srv/nas: this node's kernel has no NFS client: boot a kernel that has one, " +
				"such as Debian's linux-image-amd64, or set `client qemu` for the storage in storage.cfg",
		},
		{
			nil, &sys.MountError{Option: "x=1", Message: "nfs4: Unknown parameter 'x'", Err: syscall.EINVAL},
			"10.0.0.9:/srv/nas: the kernel rejected the mount options (nfs4: Unknown parameter 'x'): correct them",
		},
	} {
		f := &fake{pingErr: test.silent, refuse: map[string]error{"4.2": test.refused}}
		err := driver(t, f, Config{}).Activate(t.Context())
		if !errors.Is(err, storage.ErrUnreachable) || err.Error() != "storage nas is not available: "+test.want {
			t.Errorf("got  %v\nwant storage nas is not available: %s", err, test.want)
		}
	}
}

func TestMountPointIsFoundInKernelNotation(t *testing.T) {
	text := "1 1 0:2 / / rw - rootfs rootfs rw\n" +
		`30 25 0:27 / /mnt/a\040b\134c rw,nosuid shared:5 master:1 - nfs4 nas:/srv/x\040y rw,addr=fe80::1` + "\n"
	table, err := (&fake{table: text}).Mounts()
	if err != nil {
		t.Fatal(err)
	}
	m, found := mountedOn(table, `/mnt/a b\c`)
	if !found || !m.is("nas:/srv/x y") || m.address() != "fe80::1" {
		t.Errorf("%+v, %v", m, found)
	}
	if _, found := mountedOn(table, "/mnt"); found {
		t.Error("found a missing mount")
	}
}

func TestExportPathIsNormalized(t *testing.T) {
	for source, is := range map[string]string{
		"10.0.0.9:/": "10.0.0.9:/", "10.0.0.9://srv/nas/": "10.0.0.9:/srv/nas", "[fe80::1]:/": "[fe80::1]:/",
		"[fe80::1]:/srv/": "[fe80::1]:/srv",
	} {
		if m := (mountEntry{kind: "nfs4", source: source}); !m.is(is) || m.is("10.0.0.9:/other") {
			t.Errorf("%s does not match %s", source, is)
		}
	}
}

func TestSymlinkInMountPathIsResolved(t *testing.T) {
	real := t.TempDir()
	link := filepath.Join(t.TempDir(), "link")
	if err := os.Symlink(real, link); err != nil {
		t.Fatal(err)
	}
	f := &fake{table: strings.Replace(mountedExport, "/mnt/pve", real, 1)}
	d := driver(t, f, Config{Name: "nas", Server: "10.0.0.9", Export: "/srv/nas", Path: link + "/nas"})
	if err := d.Activate(t.Context()); err != nil || len(f.mounts) > 0 {
		t.Errorf("mounted %v, %v", f.mounts, err)
	}
}

func TestOptionsMatchMountProgram(t *testing.T) {
	o, err := parseOptions("rw,_netdev, bg,retry=5,vers=4,nconnect=4,noexec,port=2050,x-systemd.automount,actimeo=3")
	if err != nil {
		t.Fatal(err)
	}
	if got := fmt.Sprint(o.versions, o.port,
		o.rest); got != "[4.2 4.1 4.0]2050[hard actimeo=0 rw nconnect=4 port=2050 actimeo=3]" {
		t.Error(got)
	}
	for _, bad := range []string{"soft", "ro,softerr", "vers=3", "nfsvers=2", "minorversion=9"} {
		if _, err := parseOptions(bad); !errors.Is(err, model.ErrInvalid) {
			t.Errorf("%s: %v", bad, err)
		}
	}
}

func TestBadConfigurationsAreRefused(t *testing.T) {
	good := Config{Name: "nas", Server: "fe80::1", Export: "/srv"}
	if d, err := New(good); err != nil || d.source != "[fe80::1]:/srv" || d.cfg.Path != "/mnt/pve/nas" ||
		!d.Features().Shared {
		t.Errorf("%+v, %v", d, err)
	}
	for name, invalidate := range map[string]func(*Config){
		"no server":       func(c *Config) { c.Server = "" },
		"server and path": func(c *Config) { c.Server = "nas:/srv" },
		"no export":       func(c *Config) { c.Export = "" },
		"export's end":    func(c *Config) { c.Export = "/srv/" },
		"path":            func(c *Config) { c.Path = "mnt" },
		"name":            func(c *Config) { c.Name = "a/b" },
	} {
		c := good
		invalidate(&c)
		if _, err := New(c); !errors.Is(err, model.ErrInvalid) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// serveReply sends the same bytes on every connection.
func serveReply(t *testing.T, words string) (address string) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var served sync.WaitGroup
	t.Cleanup(func() { l.Close(); served.Wait() })
	served.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			_, _ = c.Read(make([]byte, 44))
			if words == "" { // until the client gives up
				_, _ = c.Read(make([]byte, 1))
			}
			_, _ = c.Write([]byte(words))
			c.Close()
		}
	})
	return l.Addr().String()
}

func TestServerIsProbedForNFS4(t *testing.T) {
	const accepted = "\x80\x00\x00\x18\x00\x00\x00\x01\x00\x00\x00\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00"
	for words, want := range map[string]string{
		accepted + "\x00": "<nil>",
		accepted + "\x02\x00\x00\x00\x02\x00\x00\x00\x03": "it supports only NFS versions up to 3",
		accepted + "\x01":                      errNoNFS.Error(),
		"SSH-2.0-OpenSSH_9.2p1 Debian-2\r\n\r": errNoNFS.Error(),
		"short":                                errNoNFS.Error(),
		"":                                     context.DeadlineExceeded.Error(),
	} {
		limit := time.Minute
		if words == "" { // this case must time out
			limit = 200 * time.Millisecond
		}
		ctx, cancel := context.WithTimeout(t.Context(), limit)
		if got := fmt.Sprint(ping(ctx, serveReply(t, words))); got != want {
			t.Errorf("%q: got %s, want %s", words, got, want)
		}
		cancel()
	}
}

func TestExistingMountNeedsNoKernelClientCheck(t *testing.T) {
	never := func() bool { return false }
	if !driver(t, &fake{table: mountedExport}, Config{}).mountable(never) {
		t.Error("a container whose host has mounted the export does not use the mount")
	}
	if driver(t, &fake{}, Config{}).mountable(never) ||
		!driver(t, &fake{}, Config{}).mountable(func() bool { return true }) {
		t.Error("without a mount, mountable does not follow the kernel client check")
	}
}
