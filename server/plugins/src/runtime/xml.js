// `plugin.xml`, and the elements of a stanza's tree.
({ isMissing }) => {
  // Enough to keep markup out of a name. The parser checks the rest.
  const NAME = /^[^\s<>&"'=/:!?]+$/;
  const escapeText = (text) => String(text).replaceAll("&", "&amp;").replaceAll("<", "&lt;").replaceAll("]]>", "]]&gt;").replaceAll("\r", "&#13;");
  const escapeValue = (text) => escapeText(text).replaceAll('"', "&quot;").replaceAll("\n", "&#10;").replaceAll("\t", "&#9;");

  function checkName(name) {
    if (typeof name !== "string" || !NAME.test(name)) throw new TypeError(`${JSON.stringify(name)} is not an XML name`);
    return name;
  }

  class Element {
    constructor(name, attrs, children) {
      this.name = name;
      this.attrs = attrs;
      this.children = children;
    }
    static from([name, attrs, ...children]) {
      return new Element(name, attrs, children.map((child) => (typeof child === "string" ? child : Element.from(child))));
    }
    get namespace() {
      return this.attrs.xmlns;
    }
    get text() {
      return this.children.filter((child) => typeof child === "string").join("");
    }
    set text(text) {
      this.children = [String(text)];
    }
    all(name, namespace) {
      const matches = (child) => (isMissing(name) || child.name === name) && (isMissing(namespace) || child.namespace === namespace);
      return this.children.filter((child) => child instanceof Element && matches(child));
    }
    child(name, namespace) {
      return this.all(name, namespace)[0];
    }
    append(...children) {
      for (const child of children.flat(Infinity)) {
        if (child instanceof Element) this.children.push(child);
        else if (typeof child === "object" && child !== null) throw new TypeError("a child must be an element or a string");
        else if (!isMissing(child) && child !== false) this.children.push(String(child));
      }
      return this;
    }
    remove(name, namespace) {
      const removed = new Set(this.all(name, namespace));
      this.children = this.children.filter((child) => !removed.has(child));
      return this;
    }
    toString(inherited) {
      let xml = `<${checkName(this.name)}`;
      Object.entries(this.attrs).forEach(([key, value], index) => {
        if (isMissing(value) || (key === "xmlns" && value === inherited)) return;
        // An attribute in a namespace is named "{namespace}name".
        const end = key.startsWith("{") ? key.lastIndexOf("}") : -1;
        const prefix = end >= 0 ? `n${index}:` : key.startsWith("xml:") ? "xml:" : "";
        if (end >= 0) xml += ` xmlns:n${index}="${escapeValue(key.slice(1, end))}"`;
        xml += ` ${prefix}${checkName(key.slice(end >= 0 ? end + 1 : prefix.length))}="${escapeValue(value)}"`;
      });
      if (this.children.length === 0) return `${xml}/>`;
      const write = (child) => (child instanceof Element ? child.toString(this.namespace ?? inherited) : escapeText(child));
      return `${xml}>${this.children.map(write).join("")}</${this.name}>`;
    }
  }

  function xml(name, attrs, ...children) {
    if (isMissing(attrs)) attrs = {};
    if (Object.getPrototypeOf(attrs) !== Object.prototype) throw new TypeError("the second argument of xml() must be an object of attributes");
    return new Element(checkName(name), { ...attrs }, []).append(children);
  }

  return { Element, xml };
};
