package installer

import (
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"time"
)

// HookName is Proxmox VE's name for the program that runs at the first boot.
const HookName = "proxmox-first-boot"

const (
	maxHookBytes = 1 << 20 // as in Proxmox VE
	hookPath     = "/var/lib/sauh-first-boot-hook/" + HookName
	hookUnit     = "sauh-first-boot-hook.service"
)

// The times at which a [Hook] can run.
const (
	FullyUp       = "fully-up"
	NetworkOnline = "network-online"
	BeforeNetwork = "before-network"
)

// Hook is the administrator's program for the first boot. The zero value is none.
type Hook struct {
	Program  []byte
	Ordering string
}

// ReadHook returns the program beside the answer file.
func (m Machine) ReadHook(ctx context.Context) ([]byte, error) {
	program, err := m.readAttached(ctx, HookName)
	return program, cmp.Or(err, checkHook(program))
}

func checkHook(program []byte) error {
	if len(program) == 0 || len(program) > maxHookBytes {
		return errors.New("the program is empty or larger than 1 MiB; use a script that downloads the rest")
	}
	return nil
}

// FetchHook downloads the program. It retries until timeout while the server cannot be reached. fingerprint, unless
// nil, is the SHA-256 hash of the only certificate to accept.
func FetchHook(ctx context.Context, address string, fingerprint []byte, timeout time.Duration) ([]byte, error) {
	config := &tls.Config{}
	errOther := errors.New("the server's certificate does not match cert-fingerprint")
	if fingerprint != nil {
		config.InsecureSkipVerify, config.VerifyConnection = true, func(cs tls.ConnectionState) error {
			if sum := sha256.Sum256(cs.PeerCertificates[0].Raw); string(sum[:]) != string(fingerprint) {
				return errOther
			}
			return nil
		}
	}
	client := &http.Client{
		Timeout: timeout, Transport: &http.Transport{TLSClientConfig: config, DisableKeepAlives: true},
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, address, http.NoBody)
	if err != nil {
		return nil, err
	}
	response, err := client.Do(request)
	for end := time.Now().Add(timeout); errors.As(err, new(*net.OpError)) && time.Now().Before(end) &&
		ctx.Err() == nil; {
		time.Sleep(time.Second)
		response, err = client.Do(request)
	}
	if failure, ok := errors.AsType[*url.Error](err); ok { // without the URL, which may contain a token
		return nil, fmt.Errorf("%w; check the URL, or set cert-fingerprint for a private certificate", failure.Err)
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("the server responds with %s; check the URL", response.Status)
	}
	program, err := io.ReadAll(io.LimitReader(response.Body, maxHookBytes+1))
	return program, cmp.Or(err, checkHook(program))
}

// writeHook installs the program with a unit that runs it at each boot until it has succeeded, as in Proxmox VE.
func (i *installation) writeHook() error {
	if i.Hook.Program == nil {
		return nil
	}
	order := map[string]string{
		BeforeNetwork: "Wants=network-pre.target\nBefore=network-pre.target\n\n[Service]\n",
		NetworkOnline: "Wants=network-online.target\nAfter=network-online.target\nBefore=sauh-first-boot.service\n\n" +
			"[Service]\n",
		// The set-up deletes its directory when the node is in its cluster.
		FullyUp: "After=multi-user.target\n\n[Service]\nExecStartPre=/bin/sh -c 'while [ -e " + firstBootDir +
			" ]; do sleep 2; done'\n",
	}[i.Hook.Ordering]
	unit := fmt.Sprintf("[Unit]\nDescription=Run the first-boot program of answer.toml\nConditionPathExists=%[1]s\n"+
		"%[2]sType=oneshot\nExecStart=%[1]s %[3]s\nExecStartPost=/bin/rm %[1]s\n", hookPath, order, i.Hook.Ordering)
	program, units := i.path(target+hookPath), i.path(target+"/etc/systemd/system")
	wants := filepath.Join(units, "multi-user.target.wants")
	return cmp.Or(writeFile(program, string(i.Hook.Program), 0o700), os.Chmod(program, 0o700),
		writeFile(filepath.Join(units, hookUnit), unit, 0o755), os.MkdirAll(wants, 0o755),
		os.Symlink("../"+hookUnit, filepath.Join(wants, hookUnit)))
}
