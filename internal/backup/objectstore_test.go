package backup

import (
	"context"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync"
)

func skipsOnObjectStore() map[string]string {
	const why = "the test cannot reach the files of an object store"
	return map[string]string{
		"a push is killed": why, "a repository that cannot be used": why, "disk is full": why, "damage is found": why,
	}
}

func pgBackRestOnS3(name string, hasVersioning bool) kind {
	return kind{
		name: name, tool: "pgbackrest", needs: []string{"pgbackrest", "weed"}, long: true, skips: skipsOnObjectStore(),
		env: func(s *site, repository string) []string {
			address := s.startObjectStore(repository, hasVersioning)
			front := httptest.NewTLSServer(&httputil.ReverseProxy{
				Rewrite: func(r *httputil.ProxyRequest) {
					r.SetURL(&url.URL{Scheme: "http", Host: address})
					r.Out.Host = r.In.Host // The request's signature covers the host.
				},
				ModifyResponse: hideDirectories,
			})
			s.t.Cleanup(front.Close)
			// pgBackRest 2.45 cannot match a certificate to an IP address.
			return s.pgBackRest(repository, "repo1-type=s3", "repo1-path=/shop", "repo1-s3-bucket=backups",
				"repo1-s3-endpoint="+front.Listener.Addr().String(), "repo1-s3-region=us-east-1",
				"repo1-s3-uri-style=path", "repo1-s3-key=a", "repo1-s3-key-secret=b", "repo1-storage-verify-tls=n")
		},
	}
}

// hideDirectories answers a HEAD request for a directory as S3 does. In a bucket with versioning, SeaweedFS 4.18
// describes it as an empty object. pgBackRest stores no such object.
func hideDirectories(r *http.Response) error {
	if r.Request.Method == http.MethodHead && r.StatusCode == http.StatusOK && r.ContentLength == 0 {
		r.StatusCode = http.StatusNotFound
	}
	return nil
}

func walGOnS3(name string, hasVersioning bool) kind {
	skips := skipsOnObjectStore()
	skips["a damaged page"] = noChecksums
	return kind{
		name: name, script: "wal-g.sh", needs: []string{"wal-g", "jq", "weed"}, long: true, skips: skips,
		env: func(s *site, repository string) []string {
			return s.walG(repository, "AWS_ENDPOINT=http://"+s.startObjectStore(repository, hasVersioning),
				"WALG_S3_PREFIX=s3://backups/shop", "AWS_S3_FORCE_PATH_STYLE=true", "AWS_REGION=us-east-1",
				"AWS_ACCESS_KEY_ID=a", "AWS_SECRET_ACCESS_KEY=b", "AWS_EC2_METADATA_DISABLED=true")
		},
	}
}

// objectStoreInUse keeps two instances of SeaweedFS apart, because they would share their sockets in /tmp.
var objectStoreInUse sync.Mutex

// startObjectStore runs SeaweedFS as an S3 server with the bucket "backups", and returns its address.
func (s *site) startObjectStore(dir string, hasVersioning bool) string {
	objectStoreInUse.Lock()
	s.t.Cleanup(objectStoreInUse.Unlock)
	port := s.freePort()
	address := s.IP + ":" + port
	write(s.t, dir+".json", `{"identities":[{"name":"anonymous","actions":["Admin"]},`+
		`{"name":"a","credentials":[{"accessKey":"a","secretKey":"b"}],"actions":["Admin"]}]}`)
	s.startDaemon(address, "weed", "server", "-dir="+dir, "-ip="+s.IP, "-ip.bind="+s.IP,
		"-master.volumeSizeLimitMB=64", "-master.telemetry=false", "-volume.max=30",
		"-s3", "-s3.port="+port, "-s3.port.grpc="+s.freePort(), "-s3.config="+dir+".json")
	put := func(path, body string) {
		s.Eventually("accepts "+path, func(ctx context.Context) bool {
			req, err := http.NewRequestWithContext(ctx, http.MethodPut, "http://"+address+path, strings.NewReader(body))
			s.must(err)
			res, err := http.DefaultClient.Do(req)
			return err == nil && res.Body.Close() == nil && res.StatusCode == http.StatusOK
		})
	}
	put("/backups", "")
	if hasVersioning {
		put("/backups?versioning", "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>")
	}
	return address
}
