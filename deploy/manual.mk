# The manual and the dashboard

MDBOOK ?= target/mdbook-0.5.2/bin/mdbook
REFERENCES := config:docs/reference/config.md metrics:docs/reference/metrics.md log-fields:docs/reference/log-fields.md \
              reasons:docs/reference/reasons.md api:docs/reference/api.md openapi:docs/reference/openapi.json \
              queues:docs/reference/queues.md single:deploy/config/single.toml cluster:deploy/config/cluster.toml

# Pages that deploy/reference makes from `--help`, Rust tables and TypeScript declarations.
SCRIPTED := docs/reference/commands.md docs/reference/health.md docs/reference/translations.md \
            docs/reference/plugin-interface.md docs/reference/web-library.md

# Tables between marks in pages that are written by hand.
TABLES := xeps:docs/developers/specifications.md

references: $(ALTHING) $(VENV)/.installed
	@for pair in $(REFERENCES); do \
		$(ALTHING) reference $${pair%%:*} > $${pair#*:}.new && mv $${pair#*:}.new $${pair#*:} || exit 1; \
	done
	@$(PYTHON) -B deploy/reference/reference_pages.py $(ALTHING) $(SCRIPTED)
	@$(PYTHON) -B deploy/reference/sizing_table.py
	@$(PYTHON) tests/integration/python/test_api_promises.py
	@for pair in $(TABLES); do \
		$(ALTHING) reference $${pair%%:*} > $${pair#*:}.table && \
		awk -v name=$${pair%%:*} -v table=$${pair#*:}.table '\
			index($$0, "<!-- End of what `althing reference " name "` made") { inside = 0 } !inside { print } \
			index($$0, "<!-- Made by `althing reference " name "`") { inside = 1; while ((getline row < table) > 0) print row }' \
			$${pair#*:} > $${pair#*:}.new && mv $${pair#*:}.new $${pair#*:} && rm $${pair#*:}.table || exit 1; \
	done
	@$(WITH_HARNESS) tests/integration/python/test_doap.py

book: $(MDBOOK) ## build the manual as a site in target/book, and check its links
	$(PYTHON) deploy/book/build.py $(MDBOOK)

# conda-forge has it built. Compiling it takes some minutes.
target/mdbook-%/bin/mdbook:
	if command -v micromamba >/dev/null; then micromamba create -q -y -p $(CURDIR)/target/mdbook-$* -c conda-forge mdbook=$*; \
	else $(CARGO) install --locked --root target/mdbook-$* --version $* mdbook; fi

dashboard: $(VENV)/.ops ## regenerate the Grafana dashboard from deploy/grafana/*.py, and update the chart's copies
	$(VENV)/bin/python -B deploy/grafana/generate.py > deploy/grafana/althing.json.new
	mv deploy/grafana/althing.json.new deploy/grafana/althing.json
	cp deploy/grafana/althing.json deploy/alerts/althing.rules.yml k8s/chart/files/
