package vm

import (
	"context"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/crypto/ssh"
	"golang.org/x/crypto/ssh/agent"

	"sauh.dev/sauh/internal/cli/command"
)

// agentTimeout keeps a forwarded SSH agent whose connection is gone from holding up a launch.
const agentTimeout = 2 * time.Second

// foundKeys are distinct public keys, and where they were found.
type foundKeys struct {
	lines, sources []string
	seen           map[string]bool
}

// findKeys collects the caller's public keys. What cannot be read is skipped.
func findKeys(ctx context.Context, getenv func(string) string) *foundKeys {
	found := &foundKeys{seen: map[string]bool{}}
	for _, home := range []string{command.SudoHome(getenv), getenv("HOME")} {
		if home == "" {
			continue
		}
		files, _ := os.ReadDir(filepath.Join(home, ".ssh"))
		for _, file := range files {
			if strings.HasSuffix(file.Name(), ".pub") {
				found.addFile(filepath.Join(home, ".ssh", file.Name()))
			}
		}
	}
	found.addAgent(ctx, getenv("SSH_AUTH_SOCK"))
	if home := getenv("HOME"); len(found.lines) == 0 && os.Geteuid() == 0 && home != "" {
		found.addFile(filepath.Join(home, ".ssh", "authorized_keys")) // the keys that can log in to this node
	}
	return found
}

// addFile skips keys with options, which are meant to grant less than a full login.
func (f *foundKeys) addFile(path string) {
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() {
		return
	}
	text, _ := command.ReadTextFile(path)
	for line := range strings.Lines(text) {
		if key, comment, options, _, err := ssh.ParseAuthorizedKey([]byte(line)); err == nil && len(options) == 0 {
			f.add(path, key, comment)
		}
	}
}

func (f *foundKeys) addAgent(ctx context.Context, socket string) {
	if socket == "" {
		return
	}
	conn, err := (&net.Dialer{Timeout: agentTimeout}).DialContext(ctx, "unix", socket)
	if err != nil {
		return
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(agentTimeout))
	keys, _ := agent.NewClient(conn).List()
	for _, key := range keys {
		f.add("the SSH agent", key, key.Comment)
	}
}

// add leaves out certificates, which authorized_keys does not take.
func (f *foundKeys) add(source string, key ssh.PublicKey, comment string) {
	line := strings.TrimSpace(string(ssh.MarshalAuthorizedKey(key)))
	if f.seen[line] || strings.Contains(key.Type(), "-cert-") {
		return
	}
	f.seen[line] = true
	f.lines = append(f.lines, strings.Join(append([]string{line}, strings.Fields(comment)...), " "))
	if !slices.Contains(f.sources, source) {
		f.sources = append(f.sources, source)
	}
}
