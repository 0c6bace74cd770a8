// Package installertest provides a simulated machine for tests of the installer.
package installertest

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/joinkey"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/installer"
	"sauh.dev/sauh/internal/testutil"
)

// The address and credentials of the only cluster member that the machine can reach.
const (
	Member      = "192.0.2.11"
	Password    = "the member's password"
	Fingerprint = "00:01:02:03:04:05:06:07:08:09:0A:0B:0C:0D:0E:0F:10:11:12:13:14:15:16:17:18:19:1A:1B:1C:1D:1E:1F"
)

// Target is where the installed system is, below the machine's Root.
const Target = "/run/sauh-iso/target"

// Key returns a join key of the member's cluster.
func Key(expires time.Time) string {
	return joinkey.Key{
		Cluster: "demo", Addresses: []string{Member + ":8006", "10.10.10.1:8006"}, ID: "id", Secret: "secret",
		Expires: expires.Unix(),
	}.Encode()
}

// Server has a blank disk sda, a Ceph disk sdb, the ISO on sdc, and the NICs eno1, with DHCP, and eno2.
type Server struct {
	installer.Machine
	Devices []installer.Disk
	Leases  map[string]installer.Lease
	// Failing, unless empty, makes the commands that contain it fail.
	Failing string

	t        testing.TB
	mu       sync.Mutex
	commands []string
}

// New creates the machine in a temporary directory.
func New(t testing.TB) *Server {
	s := &Server{t: t, Devices: []installer.Disk{
		{Name: "sda", Type: "disk", SizeBytes: 64 * units.GiB, Model: "Boot SSD", Serial: "A1"},
		{
			Name: "sdb", Type: "disk", SizeBytes: 4000 * units.GiB, Model: "[red]HDD", Serial: "B2",
			FSType: "ceph_bluestore",
		},
		{
			Name: "sdc", Type: "disk", SizeBytes: 16 * units.GiB,
			Children: []installer.Disk{{Name: "sdc1", Label: "SAUH_INSTALL"}},
		},
		{Name: "loop0", Type: "loop", SizeBytes: units.GiB},
	}}
	s.Leases = map[string]installer.Lease{
		"eno1": {
			Address: netip.MustParsePrefix("192.0.2.50/24"), Gateway: "192.0.2.1", DNS: "192.0.2.2", HostName: "leased",
		},
	}
	s.Machine = installer.Machine{
		Root: t.TempDir(), Run: s.run, DHCP: s.dhcp, Fingerprint: fingerprint, FetchKey: fetchKey,
	}
	for _, nic := range []string{"eno1", "eno2", "wlan0"} {
		for name, text := range map[string]string{
			"type": "1", "device": "", "carrier": "1", "address": "52:54:00:00:00:0" + nic[3:],
		} {
			s.Write("/sys/class/net/"+nic+"/"+name, text)
		}
	}
	s.Write("/sys/class/net/wlan0/wireless", "")
	s.Write("/sys/class/net/lo/type", "772")
	s.Write("/etc/resolv.conf", "")
	for _, name := range []string{"grub-pc_2_amd64.deb", "grub-efi-amd64_2_amd64.deb"} {
		s.Write(Target+"/var/lib/sauh-packages/"+name, "")
	}
	return s
}

// Write creates a file and its directories.
func (s *Server) Write(name, text string) {
	path := filepath.Join(s.Root, name)
	testutil.Must(s.t, errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(text), 0o644)))
}

// Installed returns a file of the installed system.
func (s *Server) Installed(name string) string {
	s.t.Helper()
	return string(testutil.Value(os.ReadFile(filepath.Join(s.Root, Target, name)))(s.t))
}

// Changes returns the commands so far, except those that are known not to write to a disk.
func (s *Server) Changes() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(s.commands), func(command string) bool {
		program, _, _ := strings.Cut(command, " ")
		return slices.Contains([]string{"lsblk", "udevadm", "ip", "arping", "blkid"}, program) ||
			strings.Contains(command, "sha256sum")
	})
}

func (s *Server) run(ctx context.Context, input io.Reader, argv ...string) ([]byte, error) {
	command, last := strings.ReplaceAll(strings.Join(argv, " "), s.Root, ""), argv[len(argv)-1]
	if input != nil {
		if text := testutil.Value(io.ReadAll(input))(s.t); len(text) > 0 {
			command += " <<< " + strings.TrimSuffix(string(text), "\n")
		}
	}
	s.mu.Lock()
	s.commands = append(s.commands, command)
	s.mu.Unlock()
	switch {
	case s.Failing != "" && strings.Contains(command, s.Failing):
		return nil, errors.New("input/output error")
	case argv[0] == "lsblk":
		return json.Marshal(map[string]any{"blockdevices": s.Devices})
	case argv[0] == "blkid":
		return []byte("uuid-of-" + filepath.Base(last) + "\n"), nil
	case argv[0] == "arping" && last == Member:
		return sys.Output(ctx, "false")
	case strings.HasPrefix(command, "udevadm info"):
		name := filepath.Base(last)
		if at := slices.IndexFunc(s.Devices, func(d installer.Disk) bool { return d.Name == name }); at >= 0 {
			serial := s.Devices[at].Serial
			return []byte("DEVNAME=/dev/" + name + "\nID_SERIAL=" + serial +
				"\nDEVLINKS=/dev/disk/by-diskseq/1 /dev/disk/by-id/" + serial), nil
		}
		return []byte("ID_NET_NAME=" + name + "\n"), nil
	}
	return nil, nil
}

func (s *Server) dhcp(_ context.Context, nic string) (installer.Lease, error) {
	if lease, ok := s.Leases[nic]; ok {
		return lease, nil
	}
	return installer.Lease{}, context.DeadlineExceeded
}

func fingerprint(_ context.Context, host string) (string, error) {
	if host != Member {
		return "", errors.New(host + " is not responding")
	}
	return Fingerprint, nil
}

func fetchKey(_ context.Context, r api.PasswordJoin, valid time.Duration) (api.JoinKey, error) {
	if r != (api.PasswordJoin{Host: Member, Password: Password, Fingerprint: Fingerprint}) {
		return api.JoinKey{}, errors.New("authentication failure")
	}
	return api.JoinKey{Key: Key(time.Now().Add(valid))}, nil
}
