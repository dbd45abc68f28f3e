package servicebusdriver

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/xml"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azservicebus/admin"
	"github.com/stretchr/testify/require"
)

// serveHTTP answers one request of the administration API, which can create or delete a queue, and
// describe a topic and its subscriptions.
func (s *Server) serveHTTP(socket bufferedConn) {
	request, err := http.ReadRequest(socket.reader)
	if err != nil {
		return
	}
	body, err := io.ReadAll(request.Body)
	if err != nil {
		return
	}
	status := s.administer(request, body)
	if status == http.StatusOK && request.Method == http.MethodGet {
		s.locked(func() { body = []byte(s.describe(request.URL)) })
	}
	response := http.Response{
		ProtoMajor: 1, ProtoMinor: 1, Close: true, StatusCode: status,
		ContentLength: int64(len(body)), Body: io.NopCloser(bytes.NewReader(body)),
	}
	_ = response.Write(socket) // The client reports a failure.
}

func (s *Server) administer(request *http.Request, body []byte) (status int) {
	path := pathOf(request.URL.Path)
	if _, valid := verify(request.Header.Get("Authorization"), path); !valid {
		return http.StatusUnauthorized
	}
	if request.Method == http.MethodGet {
		return http.StatusOK
	}
	if request.Method == http.MethodDelete {
		s.Delete(path)
		return http.StatusOK
	}
	var entry struct {
		Lock       string `xml:"content>QueueDescription>LockDuration"`
		Deliveries uint32 `xml:"content>QueueDescription>MaxDeliveryCount"`
	}
	if request.Method != http.MethodPut || xml.Unmarshal(body, &entry) != nil {
		return http.StatusBadRequest
	}
	lock, err := time.ParseDuration(strings.ToLower(strings.TrimPrefix(entry.Lock, "PT")))
	if err != nil {
		return http.StatusBadRequest
	}
	s.Create(path, Entity{LockDuration: lock, MaxDeliveryCount: entry.Deliveries})
	return http.StatusCreated
}

// describe returns an entity, or the subscriptions of a topic. A missing entity is an empty feed.
func (s *Server) describe(target *url.URL) string {
	const entry = `<entry xmlns="http://www.w3.org/2005/Atom"><title>%s</title><content type="application/xml">` +
		`<%[2]sDescription><RequiresSession>%[3]t</RequiresSession><Status>Active</Status></%[2]sDescription>` +
		`</content></entry>`
	path := pathOf(target.Path)
	if s.topics[path] {
		return fmt.Sprintf(entry, path, "Topic", false)
	}
	if q := s.queues[path]; q != nil {
		return fmt.Sprintf(entry, path, "Queue", q.RequiresSession)
	}
	var entries strings.Builder
	for name, q := range s.queues {
		if name, ok := strings.CutPrefix(name, path+"/"); ok && q.dead != nil && !target.Query().Has("$skip") {
			fmt.Fprintf(&entries, entry, name, "Subscription", q.RequiresSession)
		}
	}
	return `<feed xmlns="http://www.w3.org/2005/Atom"><title>Feed</title>` + entries.String() + `</feed>`
}

// AdminClient returns a client of the server's administration API.
func (s *Server) AdminClient() *admin.Client {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(s.Certificate)
	options := new(admin.ClientOptions)
	options.Transport = &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}}}
	client, err := admin.NewClientFromConnectionString(s.ConnectionString(), options)
	require.NoError(s.t, err)
	return client
}
