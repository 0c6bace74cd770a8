package launch

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"time"

	"golang.org/x/crypto/ssh"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/snoop"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/vm/qemu"
)

const (
	// A container boots in about a second, so the port is polled closely, and a lost SYN is not waited for.
	poll, dialTimeout = 25 * time.Millisecond, 250 * time.Millisecond
	// retryPause follows a handshake. OpenSSH blocks a client that disconnects without a login more than once a second.
	retryPause = 2 * time.Second
	// handshakeTimeout allows for an emulated VM that is busy booting.
	handshakeTimeout = 30 * time.Second
	// queryTimeout limits one query of the guest agent.
	queryTimeout = 5 * time.Second
	// How long a guest on a bridge has to get an address that this node can learn.
	vmAddressWait, containerAddressWait = 5 * time.Minute, 30 * time.Second
	// goneAfter is how long a guest may be without a process, as during a container's reboot.
	goneAfter = 5 * time.Second
)

var errGone = errors.New("the guest no longer runs on this node")

// finish logs how to log in, unless the guest has been destroyed meanwhile.
func (j *job) finish(ctx context.Context) error {
	command := j.awaitLogin(ctx)
	if _, err := j.Files.Owner(j.id); errors.Is(err, model.ErrNotFound) {
		return model.Errorf(model.ErrNotFound, "guest %s was destroyed while it was booting; see `sauh task list`",
			j.id)
	}
	j.task.Logf("%s%s", api.LaunchLoginPrefix, command)
	return nil
}

// awaitLogin returns the command that logs in to the running guest. If that is not SSH, the task log says why.
func (j *job) awaitLogin(ctx context.Context) (command string) {
	console := fmt.Sprintf("%s console %s", j.kind.Command(), j.id)
	if j.kind == model.CT {
		console = fmt.Sprintf("%s enter %s", j.kind.Command(), j.id) // it needs no password
	}
	if !j.hasSSH {
		j.task.Logf("NOTE: the image has no SSH server; use the console")
		return console
	}
	address, leased, err := j.awaitAddress(ctx)
	if err != nil {
		j.task.Logf("NOTE: the guest has no known address (%v); use the console", err)
		return console
	}
	target := cmp.Or(j.User, "USER") + "@"
	command = "ssh " + target + address.String()
	if leased { // a cancellation leaves the guest in place, so it still gets its port forward
		if host, port, err := j.Forward(context.WithoutCancel(ctx)); err == nil {
			command = fmt.Sprintf("ssh -p %d %s%s", port, target, host)
			if self, _ := (state.Roster{Cache: j.Cache}).Node(j.Node); j.Guest.HAManaged && host == self.Mgmt {
				j.task.Logf("NOTE: %s is node %s; if it fails, log in with the same port and the address of the "+
					"guest's new node", host, j.Node)
			}
		} else {
			j.task.Logf("WARN: no port forward was added, so only the nodes and its network can reach it: %v", err)
		}
	}
	if j.Wait == 0 {
		return command
	}
	j.step("waiting for SSH at %s", address)
	if err := j.awaitSSH(ctx, netip.AddrPortFrom(address, j.SSHPort)); err != nil {
		level := "WARN"
		if errors.Is(err, errGone) || ctx.Err() != nil {
			level = "NOTE"
		}
		j.task.Logf("%s: the SSH server has not answered (%v); use the console, or try `%s` later", level, err, command)
		return console
	}
	return command
}

// pollUntil calls done until it returns true, at least once, and for at most limit.
func (j *job) pollUntil(ctx context.Context, limit time.Duration, done func(context.Context) bool) error {
	limited, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for seen := time.Now(); !done(limited); wait.Sleep(limited, poll) {
		switch {
		case ctx.Err() != nil:
			return errors.New("the wait was cancelled")
		case limited.Err() != nil:
			return fmt.Errorf("waited for %v", limit)
		case j.Processes.Get(j.id) != nil:
			seen = time.Now()
		case time.Since(seen) > goneAfter:
			return errGone
		}
	}
	return nil
}

// awaitAddress returns the IPv4 address of the guest's first NIC, and whether a private network has leased it.
func (j *job) awaitAddress(ctx context.Context) (address netip.Addr, leased bool, err error) {
	f, err := j.Files.Owner(j.id)
	if err != nil {
		return address, false, err
	}
	if len(f.Config.Nets()) == 0 {
		return address, false, errors.New("it has no NIC")
	}
	nic, limit := f.Config.Nets()[0], vmAddressWait
	static := firstUsable(f.Config.StaticAddress(nic.Key).String())
	if j.kind == model.CT {
		limit = containerAddressWait
	}
	defer j.closeTap()
	announced := false
	err = j.pollUntil(ctx, min(limit, j.Wait), func(ctx context.Context) bool {
		lease := j.leaseOf(nic)
		address = cmp.Or(static, lease)
		if leased = lease.IsValid() && address == lease; address.IsValid() {
			return true
		}
		if !announced {
			j.step("waiting for an address on %s", nic.Bridge)
		}
		announced = true
		wait.Sleep(ctx, 4*poll)
		address = j.discoverAddress(ctx, nic.MAC)
		return address.IsValid()
	})
	return address, leased, err
}

func firstUsable(texts ...string) netip.Addr {
	for _, text := range texts {
		if a, err := netip.ParseAddr(text); err == nil && a.Is4() && a.IsGlobalUnicast() {
			return a
		}
	}
	return netip.Addr{}
}

func (j *job) leaseOf(nic pveconf.Net) netip.Addr {
	for _, l := range j.GuestNetworks.AddressesOf(j.id) {
		if strings.EqualFold(l.MAC, nic.MAC) {
			return l.Address
		}
	}
	return netip.Addr{}
}

// openTap listens on the tap of a VM's first NIC, if there is one.
func (j *job) openTap() {
	f, err := j.Files.Owner(j.id)
	if err != nil || j.tap != nil || j.kind != model.VM || len(f.Config.Nets()) == 0 {
		return
	}
	nic := f.Config.Nets()[0]
	index, _ := strconv.Atoi(strings.TrimPrefix(nic.Key, "net")) // the key is valid
	j.tap, _ = snoop.Open(qemu.TapName(j.id, index), nic.MAC)    // a stopped VM has no tap
}

func (j *job) closeTap() {
	if j.tap != nil {
		j.tap.Close()
		j.tap = nil
	}
}

// snoopAddress returns the address that a VM has used on its tap. Most cloud images have no guest agent to ask.
func (j *job) snoopAddress() netip.Addr {
	if j.openTap(); j.tap == nil {
		return netip.Addr{}
	}
	address, err := j.tap.Address()
	if err != nil { // a restarted VM has a new tap
		j.closeTap()
	}
	return address
}

// discoverAddress looks for the address of the first NIC on its tap, in the guest, and in the node's neighbor table.
func (j *job) discoverAddress(ctx context.Context, mac string) netip.Addr {
	if address := j.snoopAddress(); address.IsValid() {
		return address
	}
	var texts []string
	if p := j.Processes.Get(j.id); p != nil {
		if a, ok := p.As[guest.Addresser](); ok {
			if query := a.AddressQuery(j.Tasks.Locks.IsHeld(j.id)); query != nil {
				ctx, cancel := context.WithTimeout(ctx, queryTimeout)
				defer cancel()
				all, _ := query(ctx) // the guest agent may start later, or never
				for _, a := range all {
					if strings.EqualFold(a.MAC, mac) {
						texts = append(texts, a.IP)
					}
				}
			}
		}
	}
	neighbors, _ := j.Neighbors() // if the table cannot be read, use only the guest's response
	return firstUsable(append(texts, neighbors[mac]...)...)
}

// awaitSSH waits until the server completes a key exchange and, for a login by password, offers that method: cloud-init
// may turn it on after the server has started.
func (j *job) awaitSSH(ctx context.Context, at netip.AddrPort) error {
	return j.pollUntil(ctx, j.Wait, func(ctx context.Context) bool {
		key, takesPassword := probe(ctx, at, cmp.Or(j.User, "root"))
		if key == nil {
			return false
		}
		if j.PasswordLogin && !takesPassword {
			wait.Sleep(ctx, retryPause)
			return false
		}
		j.task.Logf("the SSH server has the %s host key %s", key.Type(), ssh.FingerprintSHA256(key))
		return true
	})
}

// probe returns the host key of an SSH server, or nil. It sends no credentials.
func probe(ctx context.Context, at netip.AddrPort, user string) (key ssh.PublicKey, takesPassword bool) {
	conn, err := (&net.Dialer{Timeout: dialTimeout}).DialContext(ctx, "tcp", at.String())
	if err != nil {
		return nil, false
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	keys := make(chan ssh.PublicKey, 1)
	_, _, _, _ = ssh.NewClientConn(conn, at.String(), &ssh.ClientConfig{ // it fails for lack of credentials
		User: user,
		HostKeyCallback: func(_ string, _ net.Addr, key ssh.PublicKey) error { // called on another goroutine
			select {
			case keys <- key:
			default:
			}
			return nil
		},
		Auth: []ssh.AuthMethod{ssh.PasswordCallback(func() (string, error) {
			takesPassword = true
			return "", errors.New("only probing")
		})},
	})
	select {
	case key = <-keys:
	default:
	}
	return key, takesPassword
}
