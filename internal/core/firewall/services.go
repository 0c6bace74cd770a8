package firewall

import (
	"strconv"
	"strings"
)

// macros lists common services: name, matches as protocol/destination ports/source ports, and a description. The names
// and ports are those of Proxmox VE.
const macros = `Amanda|udp/10080 tcp/10080|Amanda backup
Auth|tcp/113|Identification (ident)
BGP|tcp/179|Border Gateway Protocol
BitTorrent|tcp/6881:6889 udp/6881|BitTorrent up to version 3.1
BitTorrent32|tcp/6881:6999 udp/6881|BitTorrent 3.2 and later
Ceph|tcp/6789 tcp/3300 tcp/6800:7300|Ceph monitors, OSDs and metadata servers
CVS|tcp/2401|CVS server
Citrix|tcp/1494 udp/1604 tcp/2598|Citrix ICA
DAAP|tcp/3689 udp/3689|Music sharing (DAAP)
DCC|tcp/6277|Distributed Checksum Clearinghouse spam filtering
DHCPfwd|udp/67:68/67:68|Forwarded DHCP
DHCPv6|6:udp/546:547/546:547|DHCP for IPv6
DNS|udp/53 tcp/53|Domain Name System
Distcc|tcp/3632|Distributed compilation (distcc)
FTP|tcp/21|File transfer (FTP)
Finger|tcp/79|Finger
GNUnet|tcp/2086 udp/2086 tcp/1080 udp/1080|GNUnet
GRE|47|GRE tunnels
Git|tcp/9418|Git server
HKP|tcp/11371|OpenPGP key server
HTTP|tcp/80|Web (HTTP)
HTTPS|tcp/443|Web (HTTP over TLS)
ICPV2|udp/3130|Internet Cache Protocol version 2
ICQ|tcp/5190|ICQ
IMAP|tcp/143|Mail access (IMAP)
IMAPS|tcp/993|Mail access (IMAP over TLS)
IPIP|94|IPIP tunnels
IPsec|udp/500/500 50|IPsec
IPsecah|udp/500/500 51|IPsec with authentication headers
IPsecnat|udp/500 udp/4500 50|IPsec with NAT traversal
IRC|tcp/6667|Internet Relay Chat
Jetdirect|tcp/9100|Printing (JetDirect)
L2TP|udp/1701|L2TP tunnels
LDAP|tcp/389|Directory service (LDAP)
LDAPS|tcp/636|Directory service (LDAP over TLS)
MDNS|udp/5353|Multicast DNS
MSNP|tcp/1863|Microsoft Notification Protocol
MSSQL|tcp/1433|Microsoft SQL Server
Mail|tcp/25 tcp/465 tcp/587|Mail transfer and submission (SMTP, SMTPS)
Munin|tcp/4949|Munin
MySQL|tcp/3306|MySQL and MariaDB
NNTP|tcp/119|Usenet news (NNTP)
NNTPS|tcp/563|Usenet news (NNTP over TLS)
NTP|udp/123|Network Time Protocol
NeighborDiscovery|icmpv6/router-solicitation icmpv6/router-advertisement icmpv6/neighbor-solicitation icmpv6/neighbor-advertisement|IPv6 neighbor and router discovery
OSPF|89|Routing (OSPF)
OpenVPN|udp/1194|OpenVPN
PCA|udp/5632 tcp/5631|pcAnywhere
PMG|tcp/8006|Proxmox Mail Gateway web interface
POP3|tcp/110|Mail access (POP3)
POP3S|tcp/995|Mail access (POP3 over TLS)
PPtP|47 tcp/1723|PPTP tunnels
Ping|icmp/echo-request icmpv6/echo-request|Ping
PostgreSQL|tcp/5432|PostgreSQL
Printer|tcp/515|Printing (LPD)
RDP|tcp/3389|Remote desktop (RDP)
RIP|udp/520|Routing (RIP)
RNDC|tcp/953|BIND remote management
Razor|tcp/2703|Razor spam filtering
Rdate|tcp/37|Time (rdate)
Rsync|tcp/873|Rsync server
SANE|tcp/6566|Network scanning (SANE)
SMB|udp/135,445 udp/137:139 udp/1024:65535/137 tcp/135,139,445|Windows file sharing (SMB)
SMBswat|tcp/901|Samba Web Administration Tool
SMTP|tcp/25|Mail transfer (SMTP)
SMTPS|tcp/465|Mail transfer (SMTP over TLS)
SNMP|udp/161:162 tcp/161|Monitoring (SNMP)
SPAMD|tcp/783|SpamAssassin
SPICEproxy|tcp/3128|Proxmox VE SPICE proxy
SSH|tcp/22|Secure shell
SVN|tcp/3690|Subversion server
SixXS|tcp/3874 udp/3740 41 udp/5072,8374|SixXS
Squid|tcp/3128|Squid
Submission|tcp/587|Mail submission
Syslog|udp/514 tcp/514|Syslog
TFTP|udp/69|Trivial file transfer
Telnet|tcp/23|Telnet
Telnets|tcp/992|Telnet over TLS
Time|tcp/37|Time (RFC 868)
Trcrt|udp/33434:33524 icmp/echo-request icmpv6/echo-request|Traceroute, up to 30 hops
VNC|tcp/5900:5999|VNC, displays 0 to 99
VNCL|tcp/5500|VNC viewers in listening mode
Web|tcp/80 tcp/443|Web (HTTP and HTTPS)
Webcache|tcp/8080|Web caches and proxies on port 8080
Webmin|tcp/10000|Webmin
Whois|tcp/43|Whois`

// Macro is a name for a common service.
type Macro struct{ Name, Description, parts string }

// Macros returns all macros, sorted by name.
func Macros() []Macro {
	var out []Macro
	for line := range strings.SplitSeq(macros, "\n") {
		f := strings.Split(line, "|")
		out = append(out, Macro{f[0], f[2], f[1]})
	}
	return out
}

// findMacro looks up a macro, ignoring case.
func findMacro(name string) (Macro, bool) {
	for _, m := range Macros() {
		if strings.EqualFold(m.Name, name) {
			return m, true
		}
	}
	return Macro{}, false
}

// protocols are the names from /etc/protocols that a file may use.
const protocols = ` icmp=1 igmp=2 ipencap=4 tcp=6 egp=8 igp=9 udp=17 dccp=33 ipv6=41 ipv6-route=43 ipv6-frag=44 ` +
	`rsvp=46 gre=47 esp=50 ah=51 ipv6-icmp=58 icmpv6=58 ` +
	`ipv6-nonxt=59 ipv6-opts=60 eigrp=88 ospf=89 ipip=94 etherip=97 encap=98 pim=103 ipcomp=108 vrrp=112 l2tp=115 ` +
	`isis=124 sctp=132 udplite=136 mpls-in-ip=137 hip=139 `

// services are the port names that firewall files commonly use; other ports must be numbers.
const services = ` ftp-data=20 ftp=21 ssh=22 telnet=23 smtp=25 domain=53 bootps=67 bootpc=68 tftp=69 http=80 www=80 ` +
	`kerberos=88 pop3=110 sunrpc=111 ntp=123 ` +
	`imap=143 imap2=143 snmp=161 snmp-trap=162 bgp=179 ldap=389 https=443 microsoft-ds=445 submissions=465 ` +
	`syslog=514 submission=587 ldaps=636 rsync=873 imaps=993 pop3s=995 ` +
	`openvpn=1194 ms-sql-s=1433 nfs=2049 iscsi-target=3260 mysql=3306 ms-wbt-server=3389 sip=5060 xmpp-client=5222 ` +
	`postgresql=5432 http-alt=8080 `

// icmpTypes and icmpv6Types map the iptables names to type and code.
const (
	icmpTypes = ` any= echo-reply=0 destination-unreachable=3 network-unreachable=3/0 host-unreachable=3/1 ` +
		`protocol-unreachable=3/2 port-unreachable=3/3 ` +
		`fragmentation-needed=3/4 source-route-failed=3/5 network-unknown=3/6 host-unknown=3/7 ` +
		`network-prohibited=3/9 host-prohibited=3/10 ` +
		`TOS-network-unreachable=3/11 TOS-host-unreachable=3/12 communication-prohibited=3/13 ` +
		`host-precedence-violation=3/14 precedence-cutoff=3/15 ` +
		`source-quench=4 redirect=5 network-redirect=5/0 host-redirect=5/1 TOS-network-redirect=5/2 ` +
		`TOS-host-redirect=5/3 echo-request=8 ` +
		`router-advertisement=9 router-solicitation=10 time-exceeded=11 ttl-zero-during-transit=11/0 ` +
		`ttl-zero-during-reassembly=11/1 ` +
		`parameter-problem=12 ip-header-bad=12/0 required-option-missing=12/1 timestamp-request=13 ` +
		`timestamp-reply=14 address-mask-request=17 address-mask-reply=18 `
	icmpv6Types = ` destination-unreachable=1 no-route=1/0 communication-prohibited=1/1 beyond-scope=1/2 ` +
		`address-unreachable=1/3 port-unreachable=1/4 ` +
		`failed-policy=1/5 reject-route=1/6 packet-too-big=2 time-exceeded=3 ttl-zero-during-transit=3/0 ` +
		`ttl-zero-during-reassembly=3/1 ` +
		`parameter-problem=4 bad-header=4/0 unknown-header-type=4/1 unknown-option=4/2 echo-request=128 ` +
		`echo-reply=129 router-solicitation=133 ` +
		`router-advertisement=134 neighbor-solicitation=135 neighbour-solicitation=135 neighbor-advertisement=136 ` +
		`neighbour-advertisement=136 redirect=137 `
)

// lookUp finds a name in one of the lists above.
func lookUp(list, name string) (value string, ok bool) {
	if name == "" || strings.ContainsAny(name, " =") {
		return "", false
	}
	_, rest, ok := strings.Cut(list, " "+name+"=")
	value, _, _ = strings.Cut(rest, " ")
	return value, ok
}

// protocol returns the number of a protocol given by name or number, or -1 if it is unknown.
func protocol(name string) int {
	if value, ok := lookUp(protocols, strings.ToLower(name)); ok {
		name = value
	}
	return number(name, 255)
}

// number parses an integer from 0 to limit, or returns -1.
func number(s string, limit int) int {
	n, err := strconv.Atoi(s)
	if err != nil || n < 0 || n > limit || strconv.Itoa(n) != s {
		return -1
	}
	return n
}

const (
	protoICMP   = 1
	protoICMPv6 = 58
)

// hasPorts reports whether a protocol is tcp, udp, dccp, sctp or udplite.
func hasPorts(proto int) bool {
	return proto == 6 || proto == 17 || proto == 33 || proto == 132 || proto == 136
}

// icmpType returns the type and code of an ICMP message given by name or number, or "" for any.
func icmpType(proto int, name string) (string, bool) {
	list := icmpTypes
	if proto == protoICMPv6 {
		list = icmpv6Types
	}
	if number(name, 255) >= 0 {
		return name, true
	}
	return lookUp(list, name)
}
