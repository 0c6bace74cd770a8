// Package ifupdown finds out which program manages a node's network interfaces, reads /etc/network/interfaces, and
// checks and reloads it with ifupdown2. Package netconf interprets the file.
package ifupdown

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/netconf"
)

// System is a machine's network configuration.
type System struct {
	// Root is the directory that holds etc, run and usr. It is "/" except in tests.
	Root string
}

func (s System) path(name string) string { return filepath.Join(s.Root, name) }

// File returns the path of the interfaces file.
func (s System) File() string { return s.path("/etc/network/interfaces") }

// Read parses the interfaces file. A missing file is an empty one.
func (s System) Read() (*netconf.Config, error) {
	text, err := os.ReadFile(s.File())
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("read the network configuration: %w", err)
	}
	return s.Parse(string(text))
}

// Parse parses text as if it were the interfaces file, together with the files that it sources.
func (s System) Parse(text string) (*netconf.Config, error) {
	if strings.ContainsRune(text, 0) { // it is not converted, because ifupdown reads the same bytes
		return nil, fmt.Errorf("%s is UTF-16 or binary, which ifupdown cannot read; save it as UTF-8", s.File())
	}
	return netconf.Parse(text, s.sources)
}

func (s System) sources(from, pattern string, directory bool) ([]netconf.Source, error) {
	if !filepath.IsAbs(pattern) {
		dir := "/etc/network"
		if from != "" {
			dir = filepath.Dir(from)
		}
		pattern = filepath.Join(dir, pattern)
	}
	if directory {
		pattern = filepath.Join(pattern, "*")
	}
	paths, _ := filepath.Glob(s.path(pattern)) // a malformed pattern matches nothing
	var out []netconf.Source
	for _, path := range paths {
		base := filepath.Base(path)
		hidden := strings.HasPrefix(base, ".") && !strings.HasPrefix(filepath.Base(pattern), ".")
		if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() || hidden ||
			directory && strings.Contains(base, ".") {
			continue
		}
		text, err := os.ReadFile(path)
		if err != nil {
			return nil, fmt.Errorf("read the network configuration: %w", err)
		}
		name := filepath.Join("/", strings.TrimPrefix(path, filepath.Clean(s.Root)))
		out = append(out, netconf.Source{Name: name, Text: string(text)})
	}
	return out, nil
}

// Manager is a program that configures network interfaces.
type Manager string

// The managers that Sauh recognizes.
const (
	Ifupdown2      Manager = "ifupdown2"
	Ifupdown       Manager = "ifupdown"
	NetworkManager Manager = "NetworkManager"
	Networkd       Manager = "systemd-networkd"
	Netplan        Manager = "netplan"
	None           Manager = "none"
)

// Manager returns the program that owns the interfaces. A running NetworkManager or systemd-networkd counts only if it
// has configured a device.
func (s System) Manager() Manager {
	switch {
	case s.anyFile("/run/systemd/netif/links/*", "NETWORK_FILE=/run/systemd/network/10-netplan-"):
		return Netplan
	case s.anyFile("/run/systemd/netif/links/*", "NETWORK_FILE="):
		return Networkd
	case s.networkManagerActive():
		return NetworkManager
	case s.program("ifreload") != "":
		return Ifupdown2
	case s.program("ifup") != "":
		return Ifupdown
	}
	return None
}

// networkManagerActive ignores the loopback, which has index 1, and devices that NetworkManager only observes.
func (s System) networkManagerActive() bool {
	paths, _ := filepath.Glob(s.path("/run/NetworkManager/devices/*"))
	for _, path := range paths {
		text, _ := os.ReadFile(path) // the device may be gone
		_, rest, ok := strings.Cut(string(text), "connection-uuid=")
		uuid, _, _ := strings.Cut(rest, "\n")
		if ok && filepath.Base(path) != "1" && strings.Contains(string(text), "managed=true") &&
			!s.anyFile("/run/NetworkManager/system-connections/*", "uuid="+uuid, "external=true") {
			return true
		}
	}
	return false
}

// anyFile reports whether a file that matches pattern contains all texts.
func (s System) anyFile(pattern string, texts ...string) bool {
	paths, _ := filepath.Glob(s.path(pattern))
	for _, path := range paths {
		content, err := os.ReadFile(path)
		found := err == nil
		for _, text := range texts {
			found = found && strings.Contains(string(content), text)
		}
		if found {
			return true
		}
	}
	return false
}

func (s System) program(name string) string {
	for _, dir := range []string{"/usr/sbin", "/sbin"} {
		if _, err := os.Stat(s.path(filepath.Join(dir, name))); err == nil {
			return s.path(filepath.Join(dir, name))
		}
	}
	return ""
}

// CheckSupported returns nil for ifupdown2, and otherwise a model.ErrUnavailable that says what to do.
func (m Manager) CheckSupported() error {
	switch m {
	case Ifupdown2:
		return nil
	case Ifupdown, None:
		return model.Errorf(model.ErrUnavailable, "changing the network requires ifupdown2, which is not installed on "+
			"this node; run `apt install ifupdown2` on its console")
	case NetworkManager, Networkd, Netplan:
	}
	return model.Errorf(model.ErrUnavailable, "%s manages the network interfaces of this node; configure them there, "+
		"or define them in /etc/network/interfaces, install ifupdown2 and disable %s", m, m)
}
