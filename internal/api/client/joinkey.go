package client

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/access"
)

const (
	apiPort = "8006"
	// keyRequestTimeout bounds the login and the request for a key. A password check may take 10 s.
	keyRequestTimeout = 30 * time.Second
)

// MemberFingerprint returns the fingerprint that [FetchJoinKey] needs for host. A person must verify it.
func MemberFingerprint(ctx context.Context, host string) (string, error) {
	addr, err := memberAddress(ctx, host)
	if err != nil {
		return "", err
	}
	return New(Options{URL: "https://" + addr}).Fingerprint(ctx, nil)
}

// FetchJoinKey logs in to a member and creates a key. Each connection checks the fingerprint during its TLS handshake.
func FetchJoinKey(ctx context.Context, r api.PasswordJoin, valid time.Duration) (api.JoinKey, error) {
	if r.Fingerprint == "" { // without one, the client would trust the system's CAs
		return api.JoinKey{}, errors.New("the fingerprint of the member's certificate is missing")
	}
	ctx, cancel := context.WithTimeout(ctx, keyRequestTimeout)
	defer cancel()
	addr, err := memberAddress(ctx, r.Host)
	if err != nil {
		return api.JoinKey{}, err
	}
	opts := Options{URL: "https://" + addr, Fingerprint: strings.ToUpper(r.Fingerprint)}
	if opts.Header, err = loginAsRoot(ctx, opts, r); err != nil {
		return api.JoinKey{}, err
	}
	root := New(opts)
	defer root.Close()
	key, err := root.ClusterKey(ctx, valid)
	if err != nil {
		// The error of a node without a cluster has advice for that node's own user, which would mislead here.
		if info, infoErr := root.NodeInfo(ctx, LocalNode); infoErr == nil && info.Standalone != nil {
			return api.JoinKey{}, fmt.Errorf("%s is not a cluster member; use a member's address", r.Host)
		}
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
	dialer := net.Dialer{Timeout: 2 * time.Second}
	for _, ip := range ips {
		addr := net.JoinHostPort(ip, apiPort)
		if c, err := dialer.DialContext(ctx, "tcp", addr); err == nil {
			c.Close()
			return addr, nil
		}
	}
	return "", fmt.Errorf("%s is not responding on port %s; check the network, and that it is a cluster member",
		host, apiPort)
}

func loginAsRoot(ctx context.Context, opts Options, r api.PasswordJoin) (http.Header, error) {
	anonymous := New(opts)
	defer anonymous.Close()
	header, needsSecondFactor, err := anonymous.Login(ctx, access.Root, r.Password, "")
	var mismatch *CertificateError
	var refused *Error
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
