package lab

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// uplink is what a node needs when the lab routes beyond its own networks. Without one, a node has no default route,
// so its connections to other networks fail at once.
type uplink struct {
	// Nameserver replaces those that the node has from the host, unless it is "".
	Nameserver string `json:"nameserver,omitempty"`
}

// uplinkFile is in a node's /etc/sauh while the node has an uplink.
const uplinkFile = "lab-uplink.json"

// setUplink configures the running nodes now and the others when they boot. nil removes the uplink.
func (r *Lab) setUplink(ctx context.Context, u *uplink) error {
	st, err := r.Status(ctx)
	if err != nil {
		return err
	}
	for _, n := range st.Nodes {
		file := filepath.Join(nodesPath(r.dir), n.Node, "etc", uplinkFile)
		switch {
		case u != nil:
			err = writeJSON(file, u)
		case exists(file):
			err = os.Remove(file)
		default:
			continue
		}
		if err != nil {
			return err
		}
		if n.Power != StateOn {
			continue
		}
		if out, err := r.Exec(ctx, n.Node, "sauh", "lab", "internal", "uplink").CombinedOutput(); err != nil {
			return fmt.Errorf("set the default route of %s: %w: %s", n.Node, err, bytes.TrimSpace(out))
		}
	}
	return nil
}

// applyUplink runs in a node and makes its default route and its name server match uplinkFile.
func applyUplink() error {
	var u uplink
	route := &netlink.Route{Gw: net.ParseIP(SupervisorAddress)}
	text, err := os.ReadFile(filepath.Join("/etc/sauh", uplinkFile))
	switch {
	case errors.Is(err, fs.ErrNotExist):
		if err = netlink.RouteDel(route); errors.Is(err, unix.ESRCH) {
			err = nil
		}
	case err == nil:
		err = errors.Join(json.Unmarshal(text, &u), netlink.RouteReplace(route))
	}
	if err != nil {
		return fmt.Errorf("set the default route: %w", err)
	}
	return setNameserver(u.Nameserver)
}

// setNameserver sets the host's resolv.conf aside in the node's overlay, or restores it for "".
func setNameserver(address string) error {
	const file, saved = "/etc/resolv.conf", "/etc/resolv.conf.lab-host"
	switch {
	case address == "" && exists(saved):
		return os.Rename(saved, file)
	case address == "":
		return nil
	case exists(file) && !exists(saved):
		if err := os.Rename(file, saved); err != nil {
			return err
		}
	}
	return os.WriteFile(file, []byte("nameserver "+address+"\n"), 0o644)
}

// enableForwarding makes the calling thread's network namespace a router.
func enableForwarding() error { return setSysctls([][2]string{{"net/ipv4/ip_forward", "1"}}) }
