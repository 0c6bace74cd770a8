package readdress

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/network"
	"sauh.dev/sauh/internal/host/sys"
)

// kernel is the real [Machine].
type kernel struct{}

func (kernel) Has(addr netip.Addr) bool {
	location, _ := network.LookupAddress(addr)
	return location.Interface != "" || addr.IsLoopback()
}

func (kernel) Reaches(ctx context.Context, from, to netip.Addr) bool {
	d := net.Dialer{LocalAddr: net.TCPAddrFromAddrPort(netip.AddrPortFrom(from, 0)), Timeout: time.Second}
	d.SetMultipathTCP(false)
	conn, err := d.DialContext(ctx, "tcp", net.JoinHostPort(to.String(), peer.APIPort))
	if err != nil {
		return errors.Is(err, syscall.ECONNREFUSED) // the node answers, although its agent is restarting
	}
	_ = conn.Close()
	return true
}

func (kernel) Forget(ctx context.Context, addr netip.Addr) error {
	if err := network.DisableMultipath(ctx, addr); !errors.Is(err, network.ErrNoMultipath) {
		return err
	}
	return nil
}

// saveConfig sets the addresses in agent.json. It keeps the other keys, a symbolic link and the file's visibility.
func saveConfig(path string, n model.Node) error {
	if target, err := filepath.EvalSymlinks(path); err == nil {
		path = target
	}
	text, err := os.ReadFile(path) //nolint:gosec // this node's own file
	if err != nil {
		return err
	}
	keys := map[string]any{}
	if err := nodeconfig.Unmarshal(text, &keys); err != nil {
		return fmt.Errorf("%s: %w; correct the file and retry", path, err)
	}
	if keys == nil || keys["mgmt"] == n.Mgmt && keys["cluster"] == n.Cluster {
		return nil
	}
	maps.DeleteFunc(keys, func(key string, _ any) bool { // other spellings, which would be read as well
		return strings.EqualFold(key, "mgmt") || strings.EqualFold(key, "cluster")
	})
	keys["mgmt"], keys["cluster"] = n.Mgmt, n.Cluster
	if text, err = json.MarshalIndent(keys, "", "  "); err != nil {
		return err
	}
	if info, err := os.Stat(path); err == nil && info.Mode().Perm()&0o004 != 0 {
		return sys.WritePublicFile(path, append(text, '\n'))
	}
	return sys.WriteFile(path, append(text, '\n'))
}
