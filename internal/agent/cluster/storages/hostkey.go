package storages

import (
	"context"
	"errors"
	"net"
	"strconv"
	"strings"

	"golang.org/x/crypto/ssh"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// hostKeyOf returns the host key of an SFTP server as storage.cfg has it. given is a public key, a line of known_hosts,
// or a fingerprint, for which the key is fetched from the server. A key is never trusted merely because it was seen.
func hostKeyOf(ctx context.Context, r pveconf.Repository, given string) (string, error) {
	format := func(key ssh.PublicKey) string { return strings.TrimSpace(string(ssh.MarshalAuthorizedKey(key))) }
	given = strings.TrimSpace(given)
	if given != "" && !strings.HasPrefix(given, "SHA256:") {
		// The host of a known_hosts line parses as an option.
		key, _, _, _, err := ssh.ParseAuthorizedKey([]byte(given))
		if err != nil {
			return "", model.Invalidf("host-key", "use the server's public key (ssh-ed25519 AAAA...) or its "+
				"fingerprint (SHA256:...)")
		}
		return format(key), nil
	}
	address := net.JoinHostPort(r.Server, strconv.Itoa(r.Port))
	var first ssh.PublicKey
	var failed error
	for _, algorithms := range [][]string{
		{ssh.KeyAlgoED25519},
		{ssh.KeyAlgoECDSA256, ssh.KeyAlgoECDSA384, ssh.KeyAlgoECDSA521},
		{ssh.KeyAlgoRSASHA512, ssh.KeyAlgoRSASHA256},
	} {
		key, err := fetchHostKey(ctx, address, algorithms)
		switch {
		case err != nil:
			failed = err
		case ssh.FingerprintSHA256(key) == given:
			return format(key), nil
		case first == nil:
			first = key
		}
	}
	if first == nil {
		return "", model.Errorf(model.ErrUnavailable,
			"cannot get the host key of %s: %v; check the server and its port",
			address, failed)
	}
	problem := "the host key of " + address + " is required"
	if given != "" {
		problem = address + " has no host key with that fingerprint"
	}
	return "", model.Invalidf("host-key", "%s. The server presents %s; if `ssh-keyscan localhost | ssh-keygen -lf -` "+
		"on the server shows the same, use that fingerprint as host-key", problem, ssh.FingerprintSHA256(first))
}

// fetchHostKey disconnects before authentication.
func fetchHostKey(ctx context.Context, address string, algorithms []string) (key ssh.PublicKey, err error) {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	seen := make(chan ssh.PublicKey, 1)
	_, _, _, err = ssh.NewClientConn(conn, address, &ssh.ClientConfig{
		HostKeyAlgorithms: algorithms,
		HostKeyCallback: func(_ string, _ net.Addr, key ssh.PublicKey) error {
			seen <- key
			return errors.New("only the host key is needed")
		},
	})
	select {
	case key = <-seen:
		return key, nil
	default:
		if ctx.Err() != nil {
			err = errors.New("the server is not responding")
		}
		return nil, err
	}
}
