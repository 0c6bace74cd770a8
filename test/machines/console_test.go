//go:build lab && machines

package machines

import (
	"fmt"
	"io"
	"net"
	"path/filepath"
	"strings"
	"time"

	"sauh.dev/sauh/internal/testutil"
)

const (
	keyDown  = "\x0e"
	keyClear = "\x15"
)

// screen returns the text on the first virtual console, with single spaces.
func (m *machine) screen() (string, error) {
	out, err := m.try("tr -cd ' -~' </dev/vcs1")
	return strings.Join(strings.Fields(out), " "), err
}

// awaitScreen waits for text on the screen, saves a screenshot beside the logs, and returns the screen's text.
func (m *machine) awaitScreen(name, text string) (screen string) {
	m.t.Helper()
	until(m.t, fmt.Sprintf("%q on the screen of %s", text, m.name), func() (err error) {
		if screen, err = m.screen(); err != nil || strings.Contains(screen, text) {
			return err
		}
		if strings.Contains(screen, "This step has failed") || strings.Contains(screen, "Sauh could not") {
			m.t.Fatalf("%s shows: %s", m.name, screen)
		}
		return fmt.Errorf("it shows: %s", screen)
	})
	m.screenshot(name)
	return screen
}

func (m *machine) screenshot(name string) {
	m.t.Helper()
	file := strings.TrimSuffix(m.site.log(m.name+"-"+name), ".log") + ".png"
	m.control("screendump", map[string]string{"filename": testutil.Value(filepath.Abs(file))(m.t), "format": "png"})
}

// press types lowercase text on the keyboard.
func (m *machine) press(text string) {
	m.t.Helper()
	names := map[rune]string{
		'\n': "ret", 0x1b: "esc", ' ': "spc", '.': "dot", '/': "slash", '-': "minus", rune(keyDown[0]): "down",
		rune(keyClear[0]): "ctrl u",
	}
	for _, r := range text {
		name, special := names[r]
		if !special {
			name = string(r)
		}
		var keys []map[string]string
		for key := range strings.FieldsSeq(name) {
			keys = append(keys, map[string]string{"type": "qcode", "data": key})
		}
		m.control("send-key", map[string]any{"keys": keys, "hold-time": 20})
		time.Sleep(200 * time.Millisecond) // the keyboard controller buffers only a few keys
	}
}

// awaitSerial waits until the serial console has shown text, and returns all of its output.
func (m *machine) awaitSerial(text string) (output string) {
	m.t.Helper()
	until(m.t, fmt.Sprintf("%q on the serial console of %s", text, m.name), func() error {
		output = read(m.t, m.site.log(m.name+"-console"))
		return errorUnless(strings.Contains(output, text), "it ends with %q", output[max(len(output)-200, 0):])
	})
	return output
}

// sendSerial types on the serial console, and waits for the reply.
func (m *machine) sendSerial(text, reply string) {
	m.t.Helper()
	conn := testutil.Value(net.Dial("unix", m.file(".serial")))(m.t)
	defer conn.Close()
	go io.Copy(io.Discard, conn) // unread output would stop the port; the log has a copy
	testutil.Value(conn.Write([]byte(text)))(m.t)
	m.awaitSerial(reply)
}
