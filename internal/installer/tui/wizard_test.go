package tui

import (
	"context"
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"
	_ "time/tzdata"

	"github.com/gdamore/tcell/v2"

	"sauh.dev/sauh/internal/installer/installertest"
	"sauh.dev/sauh/internal/testutil"
)

// terminal is an 80 by 24 console whose text a test can read while the installer draws.
type terminal struct {
	tcell.SimulationScreen
	t    *testing.T
	text atomic.Value
	done chan error
}

func (c *terminal) Init() error {
	defer c.SetSize(80, 24)
	return c.SimulationScreen.Init()
}

func (c *terminal) Show() {
	c.SimulationScreen.Show()
	cells, width, _ := c.GetContents()
	var text strings.Builder
	for i, cell := range cells {
		if text.WriteString(string(cell.Runes)); i%width == width-1 {
			text.WriteByte('\n')
		}
	}
	c.text.Store(text.String())
}

func start(t *testing.T, s *installertest.Server) *terminal {
	c := &terminal{SimulationScreen: tcell.NewSimulationScreen("UTF-8"), t: t, done: make(chan error, 1)}
	c.text.Store("")
	ctx, cancel := context.WithCancel(t.Context())
	go func() {
		c.done <- Run(ctx, c, s.Machine, "ttyS1")
		close(c.done)
	}()
	t.Cleanup(func() {
		cancel()
		<-c.done
	})
	return c
}

const (
	down   = "\x0e"
	escape = "\x1b"
	erase  = "\x15"
)

// on waits for a page with this text, and types keys.
func (c *terminal) on(text, keys string) {
	c.t.Helper()
	if testutil.Poll(time.Millisecond, testutil.Timeout, func() error {
		if !strings.Contains(strings.Join(strings.Fields(c.text.Load().(string)), " "), text) {
			return errBack
		}
		return nil
	}) != nil {
		c.t.Fatalf("the screen lacks %q:\n%s", text, c.text.Load())
	}
	special := map[rune]tcell.Key{
		'\n': tcell.KeyEnter, 0x0e: tcell.KeyDown, 0x1b: tcell.KeyEscape, 0x15: tcell.KeyCtrlU, 3: tcell.KeyCtrlC,
	}
	for _, r := range keys {
		if key, ok := special[r]; ok {
			c.InjectKey(key, 0, 0)
		} else {
			c.InjectKey(tcell.KeyRune, r, 0)
		}
	}
}

func (c *terminal) wantInstalled(s *installertest.Server, files map[string]string) {
	c.t.Helper()
	testutil.Must(c.t, <-c.done)
	for name, want := range files {
		if got := s.Installed(name); !strings.Contains(got, want) {
			c.t.Errorf("%s lacks %q:\n%s", name, want, got)
		}
	}
}

func TestAUserCorrectsMistakesAndCreatesACluster(t *testing.T) {
	s := installertest.New(t)
	c := start(t, s)
	c.on("Choose a language", "\x03\n")
	c.on("/dev/sdb (holds data: ceph_bluestore) 4000 GiB [red]HDD B2", "\n")
	c.on("Host name", "[n 1]\nsecret 123\nsecret 12\n\n\n")
	c.on(`Error: "[n 1]" is not a host name`, erase+"n1\n\n\n\n\n")
	c.on("Error: the passwords differ", "secret 123\n\n\n")
	c.on("eno2 52:54:00:00:00:02 connected", "\n")
	c.on("Address 192.0.2.50/24 Gateway 192.0.2.1", erase+"192.0.2.11/24\n\n\n\n")
	c.on("Error: another machine on eno1 already has", erase+"192.0.2.12/24\n\n\n\n")
	c.on("None: use one network", "\n")
	c.on("only the nodes use", "10.10.10.2/24\n\n")
	c.on("Decide later", "\n")
	c.on("Cluster name sauh", erase+"demo\n\n")
	c.on("Slow: for VMs", escape)
	c.on("Cluster name demo", "\n\n")
	c.on("Slow: for VMs", down+down+"\n")
	c.on("ERASED: /dev/sda 64 GiB Boot SSD A1", "\n\n")
	c.on("Error: type sda to erase", escape)
	c.on("Decide later", "\n")
	c.on("Cluster name demo", "\n\n")
	c.on("Slow: for VMs", "\n")
	c.on("Cluster: create demo, with the HA profile slow", "sdb\n\n")
	c.on("Error: type sda to erase", "")
	if changes := s.Changes(); len(changes) > 0 {
		t.Fatalf("before the confirmation, it ran %q", changes)
	}
	c.on("Type sda to confirm", erase+"sda\n\n")
	c.on("https://192.0.2.12:8006/", "\n")
	c.wantInstalled(s, map[string]string{
		"/var/lib/sauh-first-boot/settings": "NODE='n1'\nMGMT='192.0.2.12'\nCLUSTER='10.10.10.2/24'\n" +
			"CLUSTER_NIC='eno2'\nCLUSTER_NAME='demo'\nHA_PROFILE='slow'",
		"/etc/resolv.conf":             "nameserver 192.0.2.2",
		"/etc/default/grub.d/sauh.cfg": "console=ttyS1,115200",
	})
}

func TestAUserJoinsAClusterInIndonesianAndRetriesAFailedInstallation(t *testing.T) {
	s := installertest.New(t)
	s.Failing = "unsquashfs"
	c := start(t, s)
	c.on("Pilih bahasa", down+"\n")
	c.on("Disk sistem", "\n")
	c.on("Zona waktu Asia/Jakarta", "n2\nshort\nshort\n\n\n")
	c.on("Galat: kata sandi harus", "123\n123\n\n\n")
	c.on("Pilih NIC yang", "\n")
	c.on("berasal dari DHCP", "\n\n\n\n")
	c.on("Pilih NIC kedua", down+"\n")
	c.on("Tentukan nanti", down+"\n")
	c.on("Alamat anggota", "192.0.2.99\n\n")
	c.on("192.0.2.99 is not responding", erase+"https://192.0.2.11:8006/\n\n")
	c.on("0E:0F 10:11", "wrong\n\n")
	c.on("authentication failure", installertest.Password+"\n\n")
	c.on("gabung ke klaster milik", "sda\n\n")
	c.on("input/output error", "")
	s.Failing = ""
	c.on("Coba lagi", "\n")
	c.on("Ketik sda", "sda\n\n")
	c.on("https://192.0.2.50:8006/", "\n")
	c.wantInstalled(s, map[string]string{
		"/var/lib/sauh-first-boot/settings": "CLUSTER='none'\nCLUSTER_NIC=''\nCLUSTER_NAME=''\nHA_PROFILE=''\n" +
			"JOIN_KEY='sauh1-",
		"/etc/network/interfaces": "iface eno1 inet static\n\taddress 192.0.2.50/24\n\tgateway 192.0.2.1\n",
	})
}

// constant returns the value of string literals that are joined with +.
func constant(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.BasicLit:
		text, _ := strconv.Unquote(e.Value)
		return text
	case *ast.BinaryExpr:
		return constant(e.X) + constant(e.Y)
	}
	return ""
}

func TestEveryTextIsTranslated(t *testing.T) {
	var texts []string
	for _, name := range slices.Concat(testutil.Value(filepath.Glob("*.go"))(t),
		testutil.Value(filepath.Glob("../*.go"))(t)) {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		ast.Inspect(testutil.Value(parser.ParseFile(token.NewFileSet(), name, nil, 0))(t), func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.CallExpr:
				method, _ := n.Fun.(*ast.SelectorExpr)
				if function, _ := n.Fun.(*ast.Ident); function.String() == "problem" ||
					method != nil && method.Sel.Name == "t" {
					texts = append(texts, constant(n.Args[0]))
				}
			case *ast.KeyValueExpr:
				if key, _ := n.Key.(*ast.Ident); key.String() == "Format" || key.String() == "title" &&
					name == "../install.go" {
					texts = append(texts, constant(n.Value))
				}
			}
			return true
		})
	}
	translations, verbs := indonesian(), regexp.MustCompile(`%.`)
	for _, text := range texts {
		if got, ok := translations[text]; text != "" &&
			(!ok || !slices.Equal(verbs.FindAllString(text, -1), verbs.FindAllString(got, -1))) {
			t.Errorf("id.json translates %q as %q", text, got)
		}
	}
	for text := range translations {
		if !slices.Contains(texts, text) {
			t.Errorf("id.json has the unused text %q", text)
		}
	}
}
