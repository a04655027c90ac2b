\startpipeline
INSERT INTO writes (id, client) VALUES (2, current_setting('application_name'));
SELECT count(*) FROM writes WHERE id = 2;
\endpipeline
\sleep 100 ms
