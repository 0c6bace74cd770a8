package lab

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"

	"sauh.dev/sauh/internal/host/sys"
)

// PortsService is the service that opens the cluster's port forwards on the host's loopback.
const PortsService = "ports"

// HostPort is a port forward of the cluster on the host's 127.0.0.1.
type HostPort struct {
	Protocol string `json:"protocol"`
	Port     int    `json:"port"`
	// Error is the reason why the port is not open.
	Error string `json:"error,omitempty"`
}

func (p HostPort) String() string {
	if p.Error != "" {
		return fmt.Sprintf("%s port %d is not forwarded from 127.0.0.1: %s", p.Protocol, p.Port, p.Error)
	}
	return fmt.Sprintf("%s port %d is forwarded from 127.0.0.1", p.Protocol, p.Port)
}

func (r *Lab) hostPortsPath() string { return filepath.Join(r.SetupDir(), "ports.json") }

// SetHostPorts records what [Lab.HostPorts] returns.
func (r *Lab) SetHostPorts(ports []HostPort) error {
	text, err := json.Marshal(ports)
	if err != nil {
		return err
	}
	return sys.WriteFile(r.hostPortsPath(), text)
}

// HostPorts returns the last report of PortsService, or nil if it does not run.
func (r *Lab) HostPorts() (ports []HostPort) {
	text, err := os.ReadFile(r.hostPortsPath())
	if err != nil || !r.ServiceRunning(PortsService) || json.Unmarshal(text, &ports) != nil {
		return nil
	}
	return ports
}
