package agent

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/peer"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
)

const (
	// keyRequestTimeout bounds the login and the request for a key. A password check may take 10 s.
	keyRequestTimeout = 30 * time.Second
	// fetchedKeyLifetime is short because the key is used at once, and stays valid if the join is refused.
	fetchedKeyLifetime = 2 * time.Minute
)

// JoinWithPassword implements api.Cluster. Problems of this node are reported at once, before it contacts the member.
func (a *Agent) JoinWithPassword(ctx context.Context, r api.PasswordJoin) (upid string, err error) {
	if err := a.refuseIfMember(); err != nil {
		return "", err
	}
	if _, err := a.selfNode(ctx, "", r.Mgmt, r.Cluster); err != nil {
		return "", err
	}
	return a.Tasks.RunTask(ctx, "clusterjoin", func(ctx context.Context, logf func(string, ...any)) error {
		logf("requesting a join key from %s as %s", r.Host, access.Root)
		key, err := fetchJoinKey(ctx, r)
		if err != nil {
			return err
		}
		logf("joining the cluster")
		return a.join(ctx, key.Key, model.Node{Mgmt: r.Mgmt, Cluster: r.Cluster})
	})
}

// fetchJoinKey logs in to a member and creates a key. Each connection checks the fingerprint during its TLS handshake.
func fetchJoinKey(ctx context.Context, r api.PasswordJoin) (api.JoinKey, error) {
	if r.Fingerprint == "" { // the client would trust the system's CAs instead
		return api.JoinKey{}, errors.New("the fingerprint of the member's certificate is missing")
	}
	ctx, cancel := context.WithTimeout(ctx, keyRequestTimeout)
	defer cancel()
	addr, err := memberAddress(ctx, r.Host)
	if err != nil {
		return api.JoinKey{}, err
	}
	opts := client.Options{URL: "https://" + addr, Fingerprint: strings.ToUpper(r.Fingerprint)}
	if opts.Header, err = loginAsRoot(ctx, opts, r); err != nil {
		return api.JoinKey{}, err
	}
	root := client.New(opts)
	defer root.Close()
	key, err := root.ClusterKey(ctx, fetchedKeyLifetime)
	if err != nil {
		return api.JoinKey{}, fmt.Errorf("create a join key on %s: %w", r.Host, err)
	}
	return key, nil
}

// memberAddress returns an IP address and port at which host responds. A member that is contacted by name may present a
// custom certificate instead of the one whose fingerprint the cluster reports.
func memberAddress(ctx context.Context, host string) (string, error) {
	ips, err := net.DefaultResolver.LookupHost(ctx, host)
	if err != nil {
		return "", fmt.Errorf("resolve %s: %w; correct the name, or use the member's IP address", host, err)
	}
	for _, ip := range ips {
		if addr := net.JoinHostPort(ip, peer.APIPort); reachable(ctx, addr) {
			return addr, nil
		}
	}
	return "", fmt.Errorf("%s is not responding on port %s; check the network, and that it is a cluster member",
		host, peer.APIPort)
}

func loginAsRoot(ctx context.Context, opts client.Options, r api.PasswordJoin) (http.Header, error) {
	anonymous := client.New(opts)
	defer anonymous.Close()
	header, needsSecondFactor, err := anonymous.Login(ctx, access.Root, r.Password, "")
	var mismatch *client.CertificateError
	var refused *client.Error
	switch {
	case errors.As(err, &mismatch):
		return nil, fmt.Errorf("the certificate of %s does not match the fingerprint, so the password was not sent; "+
			"use that node's pve_fp from `sauh api get /cluster/config/join` on a cluster member", r.Host)
	case errors.As(err, &refused) && refused.Status == http.StatusUnauthorized:
		return nil, fmt.Errorf("log in to %s as %s: %w; check the password of root on that node",
			r.Host, access.Root, err)
	case err != nil:
		return nil, fmt.Errorf("log in to %s as %s: %w", r.Host, access.Root, err)
	case needsSecondFactor:
		return nil, fmt.Errorf("%s requires a second factor; run `sauh cluster key` on %s and `sauh cluster join` on "+
			"this node instead", access.Root, r.Host)
	}
	return header, nil
}
