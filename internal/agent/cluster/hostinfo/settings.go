package hostinfo

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"os"
	"runtime"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/textfile"
	"sauh.dev/sauh/internal/host/network"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
)

// thisMachine describes the hardware and the kernel. It omits what cannot be determined.
func thisMachine() api.Machine {
	m := parseCPUInfo(readKernelFile("/proc/cpuinfo"))
	if f := strings.Fields(readKernelFile("/proc/loadavg")); len(f) > 3 {
		m.Load = f[:3]
	}
	m.Kernel, m.KernelBuild = strings.TrimSpace(readKernelFile("/proc/sys/kernel/osrelease")),
		strings.TrimSpace(readKernelFile("/proc/sys/kernel/version"))
	_, err := os.Stat("/sys/firmware/efi")
	m.EFI = err == nil
	if root, err := sys.StatFS("/"); err == nil {
		m.Root = storage.Capacity{Total: root.Total, Used: root.Total - root.Free, Available: root.Available}
	}
	if mem, err := Meminfo(); err == nil {
		m.Swap = storage.Capacity{
			Total: mem["SwapTotal"], Used: mem["SwapTotal"] - mem["SwapFree"], Available: mem["SwapFree"],
		}
	}
	return m
}

// readKernelFile returns the content of a file in /proc or /sys, or "" if it cannot be read.
func readKernelFile(path string) string {
	text, _ := os.ReadFile(path)
	return string(text)
}

// parseCPUInfo parses /proc/cpuinfo. If a virtual machine reports no topology, its CPUs count as cores of one socket.
func parseCPUInfo(text string) api.Machine {
	m, sockets := api.Machine{Load: []string{"0.00", "0.00", "0.00"}}, map[string]bool{}
	for line := range strings.Lines(text) {
		key, value, _ := strings.Cut(line, ":")
		value = strings.TrimSpace(value)
		switch strings.TrimSpace(key) {
		case "model name":
			m.CPUModel = value
		case "cpu MHz":
			m.MHz = value
		case "physical id":
			sockets[value] = true
		case "cpu cores":
			m.Cores, _ = strconv.Atoi(value)
		}
	}
	if m.Sockets = len(sockets); m.Sockets == 0 || m.Cores == 0 {
		m.Sockets, m.Cores = 1, runtime.NumCPU()
	}
	return m
}

// Settings implements api.HostSettings.
type Settings struct {
	Paths nodeconfig.Paths
	Own   *certs.Custom
}

// Interfaces implements api.HostSettings.
func (Settings) Interfaces(ctx context.Context) ([]api.Interface, error) {
	list, err := network.AllInterfaces(ctx)
	out := make([]api.Interface, len(list))
	for i, x := range list {
		out[i] = api.Interface(x)
	}
	return out, err
}

// Certificate implements api.HostSettings.
func (s Settings) Certificate() (*x509.Certificate, error) {
	return certs.LoadCert(s.Paths.NodeCert())
}

// CustomCertificate implements api.HostSettings.
func (s Settings) CustomCertificate() *x509.Certificate { return s.Own.Leaf() }

// SetCustomCertificate implements api.HostSettings.
func (s Settings) SetCustomCertificate(chain, key string) error {
	chainPEM, err1 := textfile.Clean([]byte(chain))
	keyPEM, err2 := textfile.Clean([]byte(key))
	if err := cmp.Or(err1, err2); err != nil {
		return model.Invalidf("certificates", "%v", err)
	}
	err := s.Own.Set(chainPEM, keyPEM)
	if errors.Is(err, certs.ErrMismatch) {
		invalid := model.Invalidf("certificates", "%v", err)
		return textfile.Explain(keyPEM, textfile.Explain(chainPEM, invalid))
	}
	return err
}

// RemoveCustomCertificate implements api.HostSettings.
func (s Settings) RemoveCustomCertificate() error { return s.Own.Remove() }
