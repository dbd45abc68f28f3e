package bucket

import (
	"encoding/xml"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"
)

const (
	name = "kvonce"
	// etag is the same for all objects, because kvonce only requires that there is one.
	etag = `"0"`
)

// execute implements the requests that a continuous backup makes while its bases are too small for
// multipart uploads. It checks no credentials. The caller must hold the lock.
func (b *Bucket) execute(w http.ResponseWriter, r *http.Request, body []byte) {
	key, query := strings.TrimPrefix(r.URL.Path, "/"+name+"/"), r.URL.Query()
	switch {
	case r.Method == http.MethodPut && len(query) == 0:
		b.state.objects[key] = object{body, time.Now()}
		w.Header().Set("ETag", etag)
	case r.Method == http.MethodGet && len(query) == 0:
		b.get(w, key)
	case r.Method == http.MethodGet && query.Has("list-type"):
		respond(w, "ListBucketResult", b.list(query))
	case r.Method == http.MethodGet && query.Has("uploads"):
		respond(w, "ListMultipartUploadsResult", struct{}{})
	case r.Method == http.MethodPost && query.Has("delete"):
		b.delete(w, body)
	default:
		respondError(w, http.StatusNotImplemented, "NotImplemented")
	}
}

func (b *Bucket) get(w http.ResponseWriter, key string) {
	o, ok := b.state.objects[key]
	if !ok {
		respondError(w, http.StatusNotFound, "NoSuchKey")
		return
	}
	w.Header().Set("Last-Modified", o.modified.UTC().Format(http.TimeFormat))
	w.Header().Set("Content-Length", strconv.Itoa(len(o.content)))
	_, _ = w.Write(o.content) // writes to memory
}

type listing struct {
	Contents       []listedObject
	CommonPrefixes []listedPrefix
}

type listedObject struct {
	Key, ETag    string
	Size         int
	LastModified time.Time
}

type listedPrefix struct{ Prefix string }

// list returns all matches in one page.
func (b *Bucket) list(query url.Values) (l listing) {
	prefix := query.Get("prefix")
	for _, key := range slices.Sorted(maps.Keys(b.state.objects)) {
		rest, matches := strings.CutPrefix(key, prefix)
		directory, _, nested := strings.Cut(rest, "/")
		switch o := b.state.objects[key]; {
		case !matches || key <= query.Get("start-after"):
		case nested && query.Get("delimiter") == "/":
			l.CommonPrefixes = append(l.CommonPrefixes, listedPrefix{prefix + directory + "/"})
		default:
			l.Contents = append(l.Contents, listedObject{key, etag, len(o.content), o.modified.UTC()})
		}
	}
	l.CommonPrefixes = slices.Compact(l.CommonPrefixes)
	return l
}

func (b *Bucket) delete(w http.ResponseWriter, body []byte) {
	type key struct{ Key string }
	var request struct{ Object []key }
	if xml.Unmarshal(body, &request) != nil {
		respondError(w, http.StatusBadRequest, "MalformedXML")
		return
	}
	b.past = append(b.past, b.state.clone())
	b.state.LastDeletion = time.Now()
	for _, o := range request.Object {
		delete(b.state.objects, o.Key)
	}
	respond(w, "DeleteResult", struct{ Deleted []key }{request.Object})
}

func respond(w http.ResponseWriter, element string, content any) {
	// Encoding cannot fail, and the client may be gone.
	_ = xml.NewEncoder(w).EncodeElement(content, xml.StartElement{Name: xml.Name{Local: element}})
}

func respondError(w http.ResponseWriter, status int, code string) {
	w.WriteHeader(status)
	respond(w, "Error", struct{ Code string }{code})
}
