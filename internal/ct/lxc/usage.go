package lxc

import (
	"fmt"
	"os"
	"strconv"
	"strings"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/host/sys"
)

// Usage is what a container uses, in bytes. Reading it never waits for the storage.
type Usage struct {
	// Memory does not include inactive page cache.
	Memory, Swap int64
	// Disk is the space in use on the root file system.
	Disk int64
	// DiskRead and DiskWrite count all volumes since the start.
	DiskRead, DiskWrite int64
}

// Usage measures the container. What cannot be read is zero.
func (p *Process) Usage() Usage {
	var u Usage
	number := func(text string) int64 {
		n, _ := strconv.ParseInt(text, 10, 64)
		return n
	}
	if current := readCgroup(p.payload(), "memory.current"); current != "" {
		_, inactive, _ := strings.Cut(readCgroup(p.payload(), "memory.stat"), "\ninactive_file ")
		inactive, _, _ = strings.Cut(inactive, "\n")
		u.Memory, u.Swap = max(0, number(current)-number(inactive)),
			number(readCgroup(p.payload(), "memory.swap.current"))
	} else { // without the controller; shared pages count several times
		eachProcess(p.payload(), func(pid int) bool {
			resident, _ := sys.ProcessMemory(pid)
			u.Memory += resident
			return true
		})
	}
	if fs, err := sys.StatFS(p.volumePath(p.state.Spec.Mounts[0].Key)); err == nil {
		u.Disk = fs.Total - fs.Free
	}
	u.DiskRead, u.DiskWrite = p.traffic()
	return u
}

// BytesWritten is Usage.DiskWrite without the cost of the other fields.
func (p *Process) BytesWritten() int64 {
	_, written := p.traffic()
	return written
}

func (p *Process) traffic() (read, written int64) {
	for _, e := range p.exports() {
		r, w := e.traffic()
		read, written = read+r, written+w
	}
	return read, written
}

// Interface is a network interface as the container sees it.
type Interface struct {
	Name, MAC string
	// Addresses are in CIDR notation.
	Addresses []string
}

// NetworkNamespace opens the container's network namespace. The caller closes it.
func (p *Process) NetworkNamespace() (*os.File, error) { return p.openOfInit("ns/net", os.O_RDONLY) }

// Interfaces lists the container's network interfaces.
func (p *Process) Interfaces() ([]Interface, error) {
	ns, err := p.NetworkNamespace()
	if err != nil {
		return nil, err
	}
	defer ns.Close()
	h, err := netlink.NewHandleAt(netns.NsHandle(ns.Fd()), unix.NETLINK_ROUTE)
	if err != nil {
		return nil, fmt.Errorf("enter the container's network namespace: %w", err)
	}
	defer h.Close()
	links, err := h.LinkList()
	if err != nil {
		return nil, fmt.Errorf("list the container's interfaces: %w", err)
	}
	addresses, err := h.AddrList(nil, netlink.FAMILY_ALL)
	if err != nil {
		return nil, fmt.Errorf("list the container's addresses: %w", err)
	}
	byIndex := map[int][]string{}
	for _, a := range addresses {
		byIndex[a.LinkIndex] = append(byIndex[a.LinkIndex], a.IPNet.String())
	}
	var out []Interface
	for _, l := range links {
		a := l.Attrs()
		out = append(out, Interface{a.Name, a.HardwareAddr.String(), byIndex[a.Index]})
	}
	return out, nil
}
