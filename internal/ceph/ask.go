package ceph

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strings"
	"time"

	"sauh.dev/sauh/internal/host/sys"
)

// DefaultConf is where clients of Ceph look for their configuration.
const DefaultConf = "/etc/ceph/ceph.conf"

// ErrUnresponsive means that no monitor responds, or that the monitors have no quorum.
var ErrUnresponsive = errors.New("no Ceph monitor is responding: check that the monitor nodes are up")

// ErrNotInstalled means that the `ceph` program is missing on this node.
var ErrNotInstalled = errors.New("Ceph is not installed on this node: run `sauh ceph install`")

// Refusal is the error of a command that Ceph received and rejected.
type Refusal struct{ Reason string }

func (r *Refusal) Error() string { return r.Reason }

// Ask runs a `ceph` command as the admin user, on the cluster that the file conf describes, and returns its JSON
// output. It gives up if no monitor responds within five seconds. If the cluster has no quorum, it waits until ctx
// ends. Errors: ErrUnresponsive, ErrNotInstalled, [Refusal].
func Ask(ctx context.Context, conf string, command ...string) ([]byte, error) {
	if _, err := os.Stat(conf); errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("this node has no Ceph configuration in %s: create a Ceph cluster with "+
			"`sauh ceph setup`, or copy the configuration and the admin keyring from a Ceph node", conf)
	}
	began := time.Now()
	output, err := sys.Output(ctx,
		append([]string{"ceph", "--conf", conf, "--connect-timeout", "5", "--format", "json"}, command...)...)
	if errors.Is(err, context.DeadlineExceeded) {
		return nil, &slowError{sys.TimeoutError{Program: "ceph", Waited: time.Since(began)}}
	}
	return output, userError(err)
}

// slowError is an ErrUnresponsive for a command that was killed before it gave up, so the monitors may well be running.
type slowError struct{ cause sys.TimeoutError }

func (e *slowError) Error() string {
	return e.cause.Error() + ": the node may be overloaded, or the monitors may have no quorum"
}

func (e *slowError) Unwrap() error { return ErrUnresponsive }

// errorPrefix matches the error message of `ceph`.
var errorPrefix = regexp.MustCompile(`(?s)Error (E[A-Z]+):(.*)`)

// userError converts a failure of `ceph` to a user-facing error; nil stays nil.
func userError(err error) error {
	if err == nil {
		return nil
	}
	text := err.Error()
	reason := errorPrefix.FindStringSubmatch(text)
	switch {
	case errors.Is(err, sys.ErrNoProgram):
		return ErrNotInstalled
	case errors.Is(err, context.DeadlineExceeded), strings.Contains(text, "RADOS timed out"),
		strings.HasSuffix(text, ": timed out"):
		return ErrUnresponsive
	case strings.Contains(text, "RADOS permission"), strings.Contains(text, "access denied"):
		return errors.New("Ceph rejected the key in /etc/ceph/ceph.client.admin.keyring: it belongs to another " +
			"cluster or lacks the required capabilities")
	case strings.Contains(text, "RADOS object not found"):
		return errors.New(
			"the Ceph admin keyring is missing: copy /etc/ceph/ceph.client.admin.keyring from a Ceph node",
		)
	case reason != nil:
		return &Refusal{Reason: cmp.Or(strings.TrimSpace(reason[2]), reason[1])}
	}
	return err
}
