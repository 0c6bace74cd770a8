package daemons

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Quorum is what this node's monitor knows about the monitors.
type Quorum struct {
	Leader  bool              // this node's monitor leads them
	Members map[string]string // the monitors of a working quorum, by name, with a TCP address; empty during an election
}

// HasMonitor reports whether a monitor is configured on this node.
func (k *Supervisor) HasMonitor() bool { return slices.Contains(k.List(), Daemon{"mon", k.node}) }

// Quorum queries this node's monitor, which responds even without a quorum.
func (k *Supervisor) Quorum(ctx context.Context) (Quorum, error) {
	answer, err := k.adminCommand(ctx, Daemon{"mon", k.node}, "mon_status")
	if err != nil {
		return Quorum{}, err
	}
	var status struct {
		State  string
		Quorum []int
		Monmap struct {
			Mons []struct {
				Rank       int
				Name, Addr string
			}
		}
	}
	if err := json.Unmarshal(answer, &status); err != nil {
		return Quorum{}, fmt.Errorf("read the monitor's status: %w", err)
	}
	q := Quorum{Leader: status.State == "leader", Members: map[string]string{}}
	for _, m := range status.Monmap.Mons {
		if slices.Contains(status.Quorum, m.Rank) && (q.Leader || status.State == "peon") {
			q.Members[m.Name], _, _ = strings.Cut(m.Addr, "/")
		}
	}
	return q, nil
}

// Elect makes this node's monitor call an election. If all monitors respond, it ends at once with the same quorum.
func (k *Supervisor) Elect(ctx context.Context) error {
	answer, err := k.adminCommand(ctx, Daemon{"mon", k.node}, "quorum enter")
	if err == nil && !strings.Contains(string(answer), "initiated new election") {
		err = fmt.Errorf("call a monitor election: %q", answer)
	}
	return err
}

// adminCommand sends a command to a daemon's admin socket, like `ceph daemon`.
func (k *Supervisor) adminCommand(ctx context.Context, d Daemon, command string) ([]byte, error) {
	const timeout, maxResponse = 2 * time.Second, 1 << 20
	conn, err := new(net.Dialer).DialContext(ctx, "unix", filepath.Join(k.sockets, "ceph-"+d.Name()+".asok"))
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(timeout)) // it fails only on a closed connection
	if _, err := fmt.Fprintf(conn, "{\"prefix\": %q}\x00", command); err != nil {
		return nil, err
	}
	var size uint32
	if err := binary.Read(conn, binary.BigEndian, &size); err != nil {
		return nil, err
	}
	return io.ReadAll(io.LimitReader(conn, min(int64(size), maxResponse)))
}

// OSDsAt reads `ceph osd dump`. It returns the IDs of the OSDs that are up at one of the IP addresses, and the TCP
// address of one of them. It leaves out those with the flag nodown, which `ceph osd down` would ignore.
func OSDsAt(dump []byte, addresses []string) (ids []string, address string, err error) {
	var osdMap struct {
		Flags string
		OSDs  []struct {
			OSD, Up int
			State   []string
			Address string `json:"public_addr"`
		}
	}
	if err := json.Unmarshal(dump, &osdMap); err != nil {
		return nil, "", fmt.Errorf("read Ceph OSD list: %w", err)
	}
	for _, o := range osdMap.OSDs {
		if strings.Contains(osdMap.Flags, "nodown") || slices.Contains(o.State, "nodown") {
			continue
		}
		at, _, _ := strings.Cut(o.Address, "/")
		if host, _, err := net.SplitHostPort(at); err == nil && o.Up == 1 && slices.Contains(addresses, host) {
			ids, address = append(ids, strconv.Itoa(o.OSD)), at
		}
	}
	return ids, address, nil
}
