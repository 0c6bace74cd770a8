// Package clitest runs command lines against a backend, such as that of a node from agenttest. Only tests import it.
package clitest

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/cli"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/testutil"
)

// Stdin is the line that every command gets on standard input.
const Stdin = "long password"

var shellWord = regexp.MustCompile(`'[^']*'|\S+`)

// Run runs a table of commands against a backend, with [Stdin] on standard input. A row is a command line,
// optionally followed by " => " and a pattern for its output. A command that starts with "! " must fail.
func Run(t *testing.T, backend server.Backend, table string) {
	t.Helper()
	run(t, &http.Server{Handler: server.New(backend, server.Options{}), ConnContext: server.LocalConnContext}, table)
}

// RunAs is [Run] for a user, whose requests arrive as if a member had forwarded them.
func RunAs(t *testing.T, backend server.Backend, user, table string) {
	t.Helper()
	api := server.New(backend, server.Options{})
	run(t, &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.TLS = &tls.ConnectionState{VerifiedChains: [][]*x509.Certificate{{}}}
		r.Header.Set("Sauh-User", user)
		api.ServeHTTP(w, r)
	})}, table)
}

func run(t *testing.T, srv *http.Server, table string) {
	t.Helper()
	dir := testutil.Value(os.MkdirTemp("", "sauh"))(t) // the test's directory is too long for a socket's path
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	socket := filepath.Join(dir, "api.sock")
	listener := testutil.Value((&net.ListenConfig{}).Listen(t.Context(), "unix", socket))(t)
	var wg sync.WaitGroup
	wg.Go(func() { _ = srv.Serve(listener) }) // until it is closed
	t.Cleanup(func() { _ = srv.Close(); wg.Wait() })

	for row := range strings.Lines(strings.TrimSpace(table)) {
		line, want, _ := strings.Cut(strings.TrimSpace(row), " => ")
		line, fails := strings.CutPrefix(line, "! ")
		args := shellWord.FindAllString(line, -1)
		for i := range args {
			args[i] = strings.Trim(args[i], "'")
		}
		var out strings.Builder
		program := &cli.Program{Name: args[0], Env: command.Env{
			Socket: socket, Stdin: strings.NewReader(Stdin + "\n"), Stdout: &out, Stderr: &out,
			Getenv: func(string) string { return "" }, Now: time.Now,
		}}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		status := program.Run(ctx, args[1:])
		cancel()
		if (status != 0) != fails || !regexp.MustCompile("(?ms)"+want).MatchString(out.String()) {
			t.Errorf("%s\nexit status %d, output:\n%s", strings.TrimSpace(row), status, out.String())
		}
	}
}
